"""The differential test: seeded request sequences go to Kavka and to Apache Kafka.

``python -m tests.differential FIRST COUNT`` runs a range of seeds and groups what it finds.

- ``logs``, ``transactions``, ``classic_groups``, ``consumer_groups`` and ``topics`` draw requests.
- ``pair`` sends each request to both brokers and compares the responses.
- ``normalise`` removes what must differ, and ``accepted`` lists what differs on purpose.
"""
