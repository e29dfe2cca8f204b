"""A schema registry with Confluent's REST API and storage format.

A request passes through these modules:

* ``application`` applies the console's security checks, and ``access`` identifies the caller.
* ``api`` routes the request, checks permissions and formats the response.
* ``service`` brings the registry's state up to date and writes changes.
* ``parsing`` parses and compares schemas in threads, because that is slow.
* ``decisions`` turns a request into the Kafka records to write, without I/O.
* ``state`` builds the registry's state by replaying those records.
* ``topic`` stores the records in the topic ``_schemas``. ``store`` has an in-memory alternative.
"""
