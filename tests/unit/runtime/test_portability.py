"""Only ``kavka.runtime.platform`` uses operating-system facilities that may be missing."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = ("broker", "config", "kavka", "protocol", "replication", "storage")
PLATFORM = "kavka/runtime/platform/"

# Lists of what is allowed, so that a new name needs a decision. Check the "Availability" note in
# Python's documentation before adding one: it must exist on Linux, macOS and Windows.
PORTABLE = {
    "os": """O_APPEND O_CREAT O_EXCL O_RDONLY O_RDWR O_TRUNC O_WRONLY PathLike SEEK_CUR SEEK_END
        DirEntry SEEK_SET F_OK R_OK W_OK X_OK _exit access chmod close cpu_count devnull dup dup2
        environ fdopen fsdecode fsencode fspath fstat fsync ftruncate getcwd getenv getpid linesep
        listdir lseek makedirs mkdir open path pathsep read rename replace rmdir scandir sep stat
        strerror link lstat truncate unlink urandom utime walk write""",
    "socket": """AF_INET AF_INET6 AF_UNSPEC AI_NUMERICHOST AI_PASSIVE AddressFamily IPPROTO_IPV6
        IPPROTO_TCP IPV6_V6ONLY MSG_PEEK SHUT_RD SHUT_RDWR SHUT_WR SOCK_DGRAM SOCK_STREAM SOL_SOCKET
        SO_ERROR SO_KEEPALIVE SO_RCVBUF SO_SNDBUF TCP_NODELAY create_connection create_server
        gaierror getaddrinfo getfqdn gethostname has_dualstack_ipv6 inet_aton inet_ntop inet_pton
        socket socketpair timeout EAI_AGAIN EAI_NONAME SO_LINGER""",
    "signal": "SIGINT SIGTERM SIG_DFL SIG_IGN Signals default_int_handler getsignal signal",
    "select": "select",
    "mmap": "ACCESS_COPY ACCESS_READ ACCESS_WRITE PAGESIZE mmap",
    "time": """gmtime localtime monotonic monotonic_ns perf_counter perf_counter_ns process_time
        sleep strftime thread_time time time_ns""",
}
OPTIONAL_MODULES = {"fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios", "tty", "uvloop"}
OPTIONAL_METHODS = {"add_signal_handler", "remove_signal_handler", "sendmsg", "recvmsg", "madvise"}

EXCEPTIONS = {
    # These run only for a broker with data on disk, which needs Linux or macOS.
    "storage/fs.py": {"os.pread", "os.pwrite"},
    "broker/console_host/child.py": {"socket.recv_fds"},
    "kavka/management/startup.py": {"socket.send_fds"},
    "kavka/management/api/instances.py": {"os.geteuid"},
    "kavka/management/instances/home.py": {"os.getuid"},
    "kavka/management/instances/process_supervisor.py": {"signal.SIGKILL"},
    "kavka/management/tasks/export.py": {"os.fchmod"},
    "kavka/cli/supervised_broker.py": {"os.set_blocking"},
    "kavka/cli/commands/cluster_recover.py": {"os.geteuid"},
    # These write a unit for systemd.
    "kavka/cli/commands/instance_service.py": {"os.getuid"},
    "kavka/management/instances/systemd.py": {"os.getuid"},
    # On Windows, a run of a sweep is ended at once, and without its process group.
    "kavka/testing/plugin/sweep_run.py": {"os.kill"},
    "kavka/testing/sweep/supervisor.py": {"os.getpgid", "os.killpg", "signal.SIGKILL"},
    # These run only in the container image.
    "config/volumes.py": {"/proc", "os.getuid"},
    "kavka/cli/image/server_tools.py": {"os.execv", "os.posix_spawn"},
    # This is imported before the platform module, and checks that the function exists.
    "kavka/runtime/unpatched.py": {"os.register_at_fork"},
    # These parse Linux's /proc and /sys, and work without them (tests/simulated_os).
    "broker/statistics/machine.py": {"os.major", "os.minor", "os.sysconf"},
    "kavka/runtime/cgroups.py": {"/sys"},
    "kavka/management/http/peer.py": {"/proc", "os.readlink"},
    "storage/directories/meta.py": {"/proc"},
    "storage/directories/mounts.py": {"/proc", "/sys"},
}


def optional_facilities(source):
    nodes = list(ast.walk(ast.parse(source)))
    modules, used, found = {}, set(), set()
    for node in nodes:
        if isinstance(node, ast.Import):
            modules.update({each.asname or each.name: each.name for each in node.names})
            found |= OPTIONAL_MODULES & {each.name for each in node.names}
        elif isinstance(node, ast.ImportFrom) and not node.level:
            used |= {(node.module, each.name) for each in node.names}
            found |= OPTIONAL_MODULES & {node.module}
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            found.update(re.findall(r"^(/proc|/sys)/", node.value))
    for node in nodes:
        if isinstance(node, ast.Attribute):
            owner = getattr(node.value, "id", None)
            used.add((modules.get(owner), node.attr))
            if node.attr in OPTIONAL_METHODS and owner != "platform":
                found.add(node.attr)
    for module, name in used:
        if (module in PORTABLE and name not in PORTABLE[module].split()) or (
            (module, name) == ("sys", "platform")
        ):
            found.add(f"{module}.{name}")
    return found


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import os\nos.preadv(1, [], 0, os.RWF_NOWAIT)", {"os.preadv", "os.RWF_NOWAIT"}),
        ("import socket as s\ns.MSG_MORE", {"socket.MSG_MORE"}),
        ("from os import pidfd_open", {"os.pidfd_open"}),
        ("def f():\n    from fcntl import flock\n    import resource", {"fcntl", "resource"}),
        ("sock.sendmsg([])", {"sendmsg"}),
        ("import sys\nsys.platform", {"sys.platform"}),
        ("open(f'/proc/self/fd/{fd}')", {"/proc"}),
        ("import os\nos.stat('x'); platform.add_signal_handler(loop, 2, f)", set()),
    ],
)
def test_the_check_finds_optional_facilities(source, expected):
    assert optional_facilities(source) == expected


def test_optional_facilities_are_used_only_through_the_platform_module():
    # Parsing everything takes seconds, so files that cannot match are skipped.
    names = "|".join((*PORTABLE, "sys", *OPTIONAL_MODULES))
    relevant = re.compile(rf"(import|from) ({names})\b|/proc/|/sys/|{'|'.join(OPTIONAL_METHODS)}")
    found = {}
    for package in PACKAGES:
        for path in (ROOT / package).rglob("*.py"):
            name, source = path.relative_to(ROOT).as_posix(), path.read_text(encoding="utf-8")
            if not name.startswith(PLATFORM) and relevant.search(source):
                found[name] = optional_facilities(source) - EXCEPTIONS.get(name, set())
    assert EXCEPTIONS.keys() <= found.keys()
    direct = {name: uses for name, uses in found.items() if uses}
    assert not direct, f"use {PLATFORM}, or extend PORTABLE: {direct}"
