"""The broker's own metrics.

Events are counted where they happen, in monotonic counters. The reader computes rates and means
from two readings. Values that a component already has (offsets, sizes, open and rejected
connections) are not counted twice.

* :mod:`.counters`: requests, errors and latency per API; traffic per listener; GC pauses
* :mod:`.machine`: load, memory and disk metrics of the host
* :mod:`kavka.replication.partitions.partition`: bytes and messages per partition

The private DescribeStatistics API reports these metrics. DescribeConnections lists the connected
clients, and DescribeRebalances the reasons for group rebalances.
"""
