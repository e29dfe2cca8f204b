"""Soak test: stock clients with default settings, at production size and age.

``scenario`` drives the Java client (``tests/java/Soak.java``) and librdkafka (``librdkafka``)
through a backlog, group changes, epoch roll-overs and restarts. ``ledger`` checks every record.
"""
