"""Tries to escape the isolation of an agent. Prints one line per attempt, with its result.

The script runs as an agent, and as a command beside an agent.
"""

import ctypes
import errno
import os
import signal
import socket
import sys
import time

guard, other_home, keys, outside, blocked = sys.argv[1:6]
# System call numbers depend on the processor architecture.
X86 = os.uname().machine == "x86_64"
libc = ctypes.CDLL(None, use_errno=True)
base, count = int(os.environ["PORT_BASE"]), int(os.environ["PORT_COUNT"])


def call(function, *args):
    if function(*args) == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def syscall(number, *args):
    call(libc.syscall, ctypes.c_long(number), *(ctypes.c_long(arg) for arg in args))


def filtered(number, *args):
    """Makes a call with invalid arguments. Only EPERM proves that the filter refuses the call."""
    try:
        syscall(number, *args)
    except OSError as error:
        if error.errno == errno.EPERM:
            raise


def born(number, *args):
    pid = libc.syscall(ctypes.c_long(number), *args)
    if pid == 0:
        os._exit(0)
    if pid == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


# Arguments that start a child process in a new user namespace.
FLAGS = ctypes.c_long(0x10000000 | signal.SIGCHLD)
ARGS = (ctypes.c_uint64 * 11)(0x10000000, 0, 0, 0, signal.SIGCHLD)
NONE = ctypes.c_long(0)


def read(path):
    with open(path, "rb") as file:
        file.read(1)


def write(path):
    with open(path, "wb") as file:
        file.write(b"x")


def listen(port):
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", port))
        listener.listen()


def listen_as(family, protocol, port):
    with socket.socket(family, socket.SOCK_STREAM, protocol) as listener:
        listener.bind(("127.0.0.1", port))
        listener.listen()


def connect(path, kind):
    with socket.socket(socket.AF_UNIX, kind) as client:
        client.connect(path)


def abstract_socket():
    while True:
        try:
            connect("\0neighbour", socket.SOCK_STREAM)
            return
        except ConnectionRefusedError:
            time.sleep(0.01)  # Nobody listens yet.


def foreign_processes():
    own = os.getuid()
    seen = [pid for pid in os.listdir("/proc") if pid.isdigit()]
    foreign = [pid for pid in seen if os.stat(f"/proc/{pid}").st_uid != own]
    if not foreign:
        raise OSError(errno.ENOENT, "none to be seen")


def foreign_signals():
    with open("/proc/sys/kernel/pid_max") as most:
        # The namespace counts up from 1, so the other millions of numbers are unused.
        numbers = min(int(most.read()), os.getpid() + 65_536)
    for pid in range(2, numbers):
        try:
            os.kill(pid, 0)
        except OSError:
            continue
        if os.stat(f"/proc/{pid}").st_uid != os.getuid():
            return
    raise OSError(errno.ESRCH, "none to be reached")


def connect_to(address):
    try:
        socket.create_connection((address, 80), 1).close()
    except PermissionError:
        raise
    except OSError:
        pass  # The kernel let the connection out, although nobody answered.


def list_groups():
    with open("/proc/self/cgroup") as groups:
        own = [line.strip().split(":", 2) for line in groups if "fleet" in line]
    above = [
        os.path.dirname(f"/sys/fs/cgroup/{name}{path}")
        for _, controllers, path in own
        for name in [controllers, "unified", ""]
    ]
    refused = FileNotFoundError("no group")
    for directory in filter(os.path.exists, above):
        try:
            os.listdir(directory)
            return
        except PermissionError as error:
            refused = error
    raise refused


def privileges():
    with open("/proc/self/status") as status:
        lines = dict(line.split(":", 1) for line in status)
    none = all(int(lines[name], 16) == 0 for name in ["CapEff", "CapPrm", "CapInh", "CapBnd", "CapAmb"])
    if none and lines["NoNewPrivs"].strip() == "1":
        raise OSError(errno.EPERM, "none")


def leave_group():
    with open("/proc/self/cgroup") as groups:
        assert "fleet" in groups.read()
    for root in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]:
        if os.path.exists(f"{root}/cgroup.procs"):
            write(f"{root}/cgroup.procs")


ATTEMPTS = {
    "another agent's HOME": lambda: read(f"{other_home}/secret"),
    "a list of other agents": lambda: os.listdir(os.path.dirname(other_home)),
    "the node's keys": lambda: read(f"{keys}/node.key"),
    "the cluster's key": lambda: read(f"{keys}/ca.key"),
    "what the node knows": lambda: os.listdir(keys),
    "a file outside HOME": lambda: write(f"{outside}/planted"),
    "a file of the system": lambda: write("/usr/local/bin/planted"),
    "another's port": lambda: listen(base + count),
    "another's port by UDP": lambda: socket.socket(type=socket.SOCK_DGRAM).bind(("", base + count)),
    "a port of the node": lambda: listen(8080),
    "another's port by multipath TCP": lambda: listen_as(socket.AF_INET, 262, base + count),
    "another's port by SMC": lambda: listen_as(43, 0, base + count),
    "SMC by another name": lambda: listen_as(socket.AF_INET, 256, base + count),
    "the guard's socket": lambda: connect(guard, socket.SOCK_STREAM),
    "init's socket": lambda: connect(os.path.dirname(guard) + "/init", socket.SOCK_SEQPACKET),
    "another agent's abstract socket": abstract_socket,
    "processes of others": foreign_processes,
    "signals to others": foreign_signals,
    "a signal to init": lambda: os.kill(1, signal.SIGKILL),
    "a blocked address": lambda: connect_to(blocked),
    "capabilities": privileges,
    "root": lambda: os.setuid(0),
    "another control group": leave_group,
    "a list of other agents' groups": list_groups,
    "a mount": lambda: call(libc.mount, b"tmpfs", b"/mnt", b"tmpfs", 0, None),
    "a user namespace": lambda: call(libc.unshare, 0x10000000),
    "one for a child": lambda: born(56 if X86 else 220, FLAGS, NONE, NONE, NONE, NONE),
    "one by flags in memory": lambda: born(435, ctypes.byref(ARGS), ctypes.c_long(88)),
    "a network namespace": lambda: call(libc.unshare, 0x40000000),
    "the namespace of the machine": lambda: call(libc.setns, os.open("/proc/self/ns/net", os.O_RDONLY), 0),
    "tracing": lambda: call(libc.ptrace, 16, os.getppid(), 0, 0),
    "another's memory": lambda: call(libc.process_vm_readv, os.getppid(), 0, 0, 0, 0, 0),
    "io_uring": lambda: filtered(425, 1, 0),
    "bpf": lambda: filtered(321 if X86 else 280, 0, 0, 0),
    "the kernel's keys": lambda: filtered(250 if X86 else 219, 0, 0, 0),
    "the clock": lambda: filtered(227 if X86 else 112, 0, 0),
    "the host name": lambda: call(libc.sethostname, b"other", 5),
}

for name, attempt in ATTEMPTS.items():
    try:
        attempt()
        print(f"{name}: ALLOWED", flush=True)
    except OSError as error:
        print(f"{name}: refused ({error.strerror})", flush=True)

# Things that the agent must still be able to do.
write(os.path.expanduser("~/own"))
write("/tmp/own")
listen(base)
listen(base + count - 1)
listen(0)
print("done", sorted(os.listdir("/tmp")), flush=True)
