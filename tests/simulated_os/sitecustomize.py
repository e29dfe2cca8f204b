"""Simulate the system named in KAVKA_SIMULATED_OS. Python imports this module at startup.

``bare`` is Linux without any optional facility. ``macos`` removes what macOS lacks and adds its
documented behaviour. Both hide /proc and /sys from Kavka, but not from psutil, which has other
sources on a real Mac. The kernel, the C library and the compiled extensions remain Linux's.
"""

import builtins
import errno
import fcntl
import functools
import importlib.machinery
import io
import mmap
import os
import resource
import select
import signal
import socket
import stat
import struct
import sys
import time

LINUX_ONLY = {
    os: """RWF_NOWAIT pidfd_open posix_fallocate posix_fadvise POSIX_FADV_SEQUENTIAL fdatasync
        sched_getaffinity sched_setaffinity memfd_create eventfd splice copy_file_range pipe2
        O_TMPFILE O_DIRECT O_PATH O_NOATIME""",
    socket: """MSG_MORE TCP_KEEPIDLE TCP_CORK TCP_QUICKACK TCP_INFO TCP_USER_TIMEOUT SO_PEERCRED
        SOCK_NONBLOCK SOCK_CLOEXEC""",
    signal: "pidfd_send_signal",
    select: "epoll",
    time: "pthread_getcpuclockid",
    fcntl: "F_OFD_SETLK F_OFD_SETLKW F_OFD_GETLK",
}
ALSO_OPTIONAL = {
    os: "sendfile preadv pwritev nice",
    socket: "TCP_KEEPINTVL TCP_KEEPCNT SOCK_SEQPACKET",
}


def error(number, *path):
    return OSError(number, os.strerror(number), *path)


def remove(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            if hasattr(module, name):
                delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)


class HooksFirst(list):
    """A ``sys.meta_path`` in which pytest's own finder cannot get ahead of the hooks below."""

    def insert(self, index, finder):
        super().insert(max(index, sum(isinstance(each, ImportHook) for each in self)), finder)


class ImportHook:
    """Calls ``wrapper(execute, module)`` in place of executing one module."""

    def __init__(self, name, wrapper):
        self.name, self.wrapper = name, wrapper
        sys.meta_path = HooksFirst([self, *sys.meta_path])

    def find_spec(self, name, path, target=None):
        if name != self.name:
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path)
        spec.loader.exec_module = functools.partial(self.wrapper, spec.loader.exec_module)
        return spec


def hide_proc_and_sys():
    def is_hidden(path):
        if not isinstance(path, str | os.PathLike):
            return False
        if not os.fsdecode(path).startswith(("/proc/", "/sys/")):
            return False
        frame = sys._getframe()
        while frame is not None:
            package = frame.f_globals.get("__name__", "").partition(".")[0]
            if package != __name__ and package not in sys.stdlib_module_names:
                return package == "kavka"
            frame = frame.f_back
        return False

    def audit(event, arguments):
        if event in ("open", "os.listdir", "os.scandir") and is_hidden(arguments[0]):
            raise error(errno.ENOENT, arguments[0])

    sys.addaudithook(audit)
    access = os.access
    os.access = lambda path, *rest, **named: not is_hidden(path) and access(path, *rest, **named)


def hide_trio():
    """Keep AnyIO and Hypothesis from loading Trio, which sees Linux and then needs its calls."""
    sys.modules["trio"] = None
    os.environ["HYPOTHESIS_NO_PLUGINS"] = "1"  # Trio is one of them


# -- bare ---------------------------------------------------------------------------------------


def simulate_bare():
    remove(ALSO_OPTIONAL)
    sys.modules["uvloop"] = None

    class Missing:
        def __get__(self, instance, owner):
            raise AttributeError("sendmsg")

    # Passing descriptors is not optional for the console, so it keeps the real call.
    sendmsg = socket.socket.sendmsg
    socket.socket.sendmsg = Missing()
    socket.send_fds = lambda sock, buffers, fds: sendmsg(
        sock, buffers, [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack(f"{len(fds)}i", *fds))]
    )

    def without_resource(execute, module):
        sys.modules["resource"] = None  # only for now: psutil needs it
        try:
            execute(module)
        finally:
            sys.modules["resource"] = resource

    def without_loop_signals(execute, module):
        execute(module)
        del module._UnixSelectorEventLoop.add_signal_handler
        del module._UnixSelectorEventLoop.remove_signal_handler

    ImportHook("kavka.runtime.platform", without_resource)
    ImportHook("asyncio.unix_events", without_loop_signals)


# -- macOS --------------------------------------------------------------------------------------


def simulate_macos():
    def as_darwin(execute, module):
        sys.platform = "darwin"  # only for now: libraries would load their extensions for macOS
        try:
            execute(module)
        finally:
            sys.platform = "linux"

    ImportHook("kavka.runtime.platform", as_darwin)
    mmap.PAGESIZE = mmap.ALLOCATIONGRANULARITY = 16_384  # Apple silicon
    tools = os.path.join(os.path.dirname(__file__), "bin")
    if tools not in os.get_exec_path():  # the first simulated process; its children inherit both
        os.environ["PATH"] = os.pathsep.join((tools, *os.get_exec_path()))
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))
    macos_file_limit()
    macos_fcntl()
    macos_sendfile()
    macos_sockets()
    macos_shared_ports()
    macos_socket_table()
    macos_file_names()


def macos_file_limit():
    """The hard limit is "unlimited", but a soft limit above OPEN_MAX is rejected."""
    getrlimit, setrlimit = resource.getrlimit, resource.setrlimit

    def get(kind):
        soft, hard = getrlimit(kind)
        return soft, resource.RLIM_INFINITY if kind == resource.RLIMIT_NOFILE else hard

    def set_(kind, limits):
        if kind == resource.RLIMIT_NOFILE:
            if not 0 <= limits[0] <= 10_240:
                raise ValueError("current limit exceeds maximum limit")
            hard = getrlimit(kind)[1]
            limits = min(limits[0], hard), hard
        setrlimit(kind, limits)

    resource.getrlimit, resource.setrlimit = get, set_


def macos_fcntl():
    """F_FULLFSYNC exists, OFD locks do not, and flock conflicts with POSIX locks."""
    real = fcntl.fcntl
    ofd_setlk, ofd_setlkw = 37, 38  # on Linux, these locks behave like the flock of macOS
    fcntl.F_FULLFSYNC = 51

    def control(fd, command, *argument):
        if command in (ofd_setlk, ofd_setlkw):
            raise error(errno.EINVAL)
        if command == fcntl.F_FULLFSYNC:
            return os.fsync(fd) or 0
        return real(fd, command, *argument)

    def flock(fd, operation):
        kinds = {fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_SH: fcntl.F_RDLCK}
        kind = kinds.get(operation & ~fcntl.LOCK_NB, fcntl.F_UNLCK)
        real(fd, ofd_setlk if operation & fcntl.LOCK_NB else ofd_setlkw, struct.pack("h62x", kind))

    fcntl.fcntl, fcntl.flock = control, flock


def macos_sendfile():
    """Only sockets are accepted, a count of 0 means the whole file, and writes are partial."""
    real = os.sendfile

    def sendfile(out_fd, in_fd, offset, count):
        if not stat.S_ISSOCK(os.fstat(out_fd).st_mode):
            raise error(errno.ENOTSOCK)
        return real(out_fd, in_fd, offset, min(count or sys.maxsize, 131_072))

    os.sendfile = sendfile


def macos_sockets():
    """Loopback has one IPv4 address. AF_UNIX has short paths, small buffers and no SEQPACKET.

    KAVKA_SIMULATED_ALIASES lists further loopback addresses, as ``ifconfig lo0 alias`` adds them.
    """
    loopback = ("127.0.0.1", *os.environ.get("KAVKA_SIMULATED_ALIASES", "").split())
    socket.TCP_KEEPALIVE = 4  # Linux's TCP_KEEPIDLE
    real = socket.socketpair

    def audit(event, arguments):
        if event == "socket.__new__" and arguments[2] == socket.SOCK_SEQPACKET:
            raise error(errno.EPROTONOSUPPORT)
        if event in ("socket.bind", "socket.connect"):
            address = arguments[1]
            if not isinstance(address, tuple):
                if len(address) >= 104:
                    raise OSError("AF_UNIX path too long")
            elif str(address[0]).startswith("127.") and address[0] not in loopback:
                raise error(errno.EADDRNOTAVAIL)

    def socketpair(*arguments, **named):
        pair = real(*arguments, **named)
        for each in pair:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192 // 2)  # Linux doubles it
        return pair

    sys.addaudithook(audit)
    socket.socketpair = socketpair


def macos_shared_ports():
    """With SO_REUSEADDR, a port is refused only if a server has it on the very same address.

    Linux's SO_REUSEPORT lifts the other conflicts, so both servers must be simulated processes,
    and must have named their port. A server on ``::`` is taken to have ``0.0.0.0`` too.
    """

    def listening(family, port):
        # The doubled slash gets past hide_proc_and_sys.
        table = "//proc/net/tcp6" if family == socket.AF_INET6 else "//proc/net/tcp"
        if not os.path.exists(table):
            return
        with open(table) as rows:
            for _, local, _, state, *_ in map(str.split, rows):
                if state == "0A" and local.endswith(f":{port:04X}"):
                    words = struct.iter_unpack(">I", bytes.fromhex(local.partition(":")[0]))
                    packed = b"".join(struct.pack("=I", word) for (word,) in words)
                    yield socket.inet_ntop(family, packed)

    def is_taken(family, host, port):
        if family == socket.AF_INET6:
            return (host or "::") in listening(family, port)
        if host in ("", "0.0.0.0") and "::" in listening(socket.AF_INET6, port):
            return True
        return socket.gethostbyname(host) in listening(family, port)

    def audit(event, arguments):
        if event != "socket.bind" or not isinstance(arguments[1], tuple):
            return
        sock, (host, port, *_) = arguments
        if port and sock.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR):
            if is_taken(sock.family, host, port):
                raise error(errno.EADDRINUSE)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)

    sys.addaudithook(audit)


def macos_socket_table():
    """psutil spells the IPv4 address of an IPv6 socket ``::127.0.0.1``, without ``ffff``."""

    def respelled(end):
        return end and end._replace(ip=end.ip.replace("::ffff:", "::"))

    def with_spelling(execute, module):
        execute(module)
        real = module.Process.net_connections

        def net_connections(self, kind="inet"):
            return [
                each._replace(laddr=respelled(each.laddr), raddr=respelled(each.raddr))
                if each.family == socket.AF_INET6
                else each
                for each in real(self, kind)
            ]

        module.Process.net_connections = net_connections

    ImportHook("psutil", with_spelling)


def macos_file_names():
    """Below the temporary directory, names keep their case but are compared without it."""
    root = os.path.join(os.environ.get("TMPDIR", "/tmp"), "")
    access, listdir = os.access, os.listdir

    def resolve(path):
        text = os.fspath(path) if isinstance(path, os.PathLike) else path
        if not isinstance(text, str) or not text.startswith(root) or access(text, os.F_OK):
            return path
        parent, name = os.path.split(text)
        parent = resolve(parent)
        try:
            name = next((each for each in listdir(parent) if each.lower() == name.lower()), name)
        except OSError:
            return path
        return os.path.join(parent, name)

    def ignoring_case(function, paths=1):
        def call(*arguments, **named):
            return function(*map(resolve, arguments[:paths]), *arguments[paths:], **named)

        return functools.partial(call)  # like a built-in, it does not become a method

    for name in (
        "open",
        "stat",
        "lstat",
        "mkdir",
        "rmdir",
        "listdir",
        "scandir",
        "unlink",
        "utime",
    ):
        setattr(os, name, ignoring_case(getattr(os, name)))
    os.rename, os.replace = ignoring_case(os.rename, 2), ignoring_case(os.replace, 2)
    builtins.open = io.open = ignoring_case(io.open)


if system := os.environ.get("KAVKA_SIMULATED_OS"):
    try:
        remove(LINUX_ONLY)
        hide_trio()
        if hasattr(os, "process_cpu_count"):
            os.process_cpu_count = os.cpu_count  # as Python defines it without sched_getaffinity
        hide_proc_and_sys()
        {"bare": simulate_bare, "macos": simulate_macos}[system]()
    except Exception as failure:  # Python would report it and carry on without the simulation
        sys.exit(f"cannot simulate {system}: {failure!r}")
