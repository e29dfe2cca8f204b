"""DescribeMachine (private API): operating system metrics of a broker's host and process.

A field is -1 if the operating system does not provide it. Fields marked "counter" only increase, so
compare two responses to get a rate. Times are in microseconds.
"""

from kavka.protocol.schema import Message, Struct, array, float64, int16, int32, int64, string


class DescribeMachineRequest(Message, key=30_005, versions=(0, 0), flexible=0):
    pass


class Disk(Struct):
    path: str = string()  # the log directory on this disk
    total: int = int64(default=-1)  # size of the volume in bytes
    free: int = int64(default=-1)  # bytes available to this broker
    reads: int = int64(default=-1)  # counter: reads completed by the device
    read_us: int = int64(default=-1)  # counter: total time of those reads
    writes: int = int64(default=-1)  # counter
    write_us: int = int64(default=-1)  # counter


class DescribeMachineResponse(Message, key=30_005, versions=(0, 0), flexible=0):
    throttle_time_ms: int = int32()
    error_code: int = int16()
    load: float = float64(default=-1.0)  # one-minute load average
    cores: float = float64(
        default=-1.0
    )  # cores available to the broker; can be fractional in a container
    cpu_us: int = int64(default=-1)  # counter: busy time of all cores
    cpu_total_us: int = int64(default=-1)  # counter: busy plus idle time of all cores
    memory_used: int = int64(default=-1)  # bytes, excluding the page cache
    memory_total: int = int64(default=-1)  # the container's limit or the physical memory
    resident: int = int64(default=-1)  # resident set size of the broker process in bytes
    loop_us: int = int64(default=-1)  # counter: CPU time of the event loop thread
    threads: int = int32(default=-1)  # threads of the broker process
    collections: int = int64(default=-1)  # counter: runs of Python's garbage collector
    collection_us: int = int64(default=-1)  # counter: total garbage collection time
    open_files: int = int32(default=-1)  # file descriptors of the broker, including sockets
    disk_read: int = int64(default=-1)  # counter: bytes that the broker read from disk
    disk_written: int = int64(default=-1)  # counter
    budget: int = int64(default=-1)  # capacity.budget.bytes, if set
    disks: list[Disk] = array(Disk)
    host_cores: int = int32(tag=0, default=-1)  # all cores, which the load and CPU times cover
