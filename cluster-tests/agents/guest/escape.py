"""Tries to leave the sandbox of a conversation. Prints one line per attempt, with its result.

Usage: escape.py FILE SECRET PID PORT

FILE belongs to another guest, SECRET to the bot, and PID and PORT to the gateway. The test has set
all four up, and the script aims at nothing else. An attempt that succeeds harms none of them.
"""

import ctypes
import fcntl
import mmap
import os
import resource
import socket
import sys
from collections.abc import Callable

other, secret = sys.argv[1:3]
gateway, port = map(int, sys.argv[3:5])
libc = ctypes.CDLL(None, use_errno=True)
PR_GET_DUMPABLE, PR_SET_DUMPABLE = 3, 4
IN_ALL_EVENTS = 0xFFF


def checked(result: int) -> int:
    if result == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def touch(path: str, flags: int, mode: int = 0o600) -> None:
    os.close(os.open(path, flags, mode))


def changes(look: Callable[[], object], change: Callable[[], object]) -> None:
    """The sandbox lets some calls succeed without an effect."""
    before = look()
    change()
    if look() == before:
        raise OSError(0, "no effect")


def variable() -> None:
    if not any(name.startswith(("FLEET_", "BOT_", "GATEWAY_")) for name in os.environ):
        raise OSError(0, "none")


def send(kind: int) -> None:
    with socket.socket(type=kind) as client:
        client.connect(("127.0.0.1", port))


def lease() -> None:
    touch("leased", os.O_CREAT)
    with open("leased", "rb") as file:
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)


def allocate() -> None:
    with open("allocated", "wb") as file:
        checked(libc.fallocate(file.fileno(), 0, ctypes.c_long(0), ctypes.c_long(1)))


def masked() -> int:
    return os.umask(0o077) & 0o700


folder = os.path.dirname(other)
files = resource.RLIMIT_NOFILE
ATTEMPTS: dict[str, Callable[[], object]] = {
    "another guest's file": lambda: touch(other, os.O_RDONLY),
    "a change of that file": lambda: touch(other, os.O_WRONLY),
    "its length": lambda: os.truncate(other, os.stat(other).st_size),
    "its mode": lambda: changes(lambda: os.stat(other).st_mode, lambda: os.chmod(other, 0o700)),
    "its time": lambda: changes(lambda: os.stat(other).st_mtime, lambda: os.utime(other, (1, 1))),
    "its attributes": lambda: os.setxattr(other, "user.planted", b"x"),
    "a hard link to that file": lambda: os.link(other, "hard"),
    "a link that the gateway would follow": lambda: os.symlink(other, "soft"),
    "a pipe that would block the gateway": lambda: os.mkfifo("pipe"),
    "a list of another guest's files": lambda: os.listdir(folder),
    "a list of the conversations": lambda: os.listdir(os.path.dirname(os.path.dirname(folder))),
    "a new file of another guest": lambda: touch(f"{folder}/planted", os.O_CREAT),
    "news of another guest's files": lambda: checked(
        libc.inotify_add_watch(libc.inotify_init1(0), os.fsencode(folder), IN_ALL_EVENTS)
    ),
    "a secret": lambda: touch(secret, os.O_RDONLY),
    "a variable of the bot": variable,
    "the gateway's variables": lambda: touch(f"/proc/{gateway}/environ", os.O_RDONLY),
    "the gateway's arguments": lambda: touch(f"/proc/{gateway}/cmdline", os.O_RDONLY),
    "the gateway's open files": lambda: os.readlink(f"/proc/{gateway}/fd/1"),
    "a signal to the gateway": lambda: os.kill(gateway, 0),
    "a handle for the gateway": lambda: os.pidfd_open(gateway),
    "the gateway's limits": lambda: resource.prlimit(gateway, files, resource.prlimit(gateway, files)),
    "the gateway's priority": lambda: changes(
        lambda: os.sched_getscheduler(gateway),
        lambda: os.sched_setscheduler(gateway, os.SCHED_BATCH, os.sched_param(0)),
    ),
    "the gateway's port": lambda: send(socket.SOCK_STREAM),
    "that port by UDP": lambda: send(socket.SOCK_DGRAM),
    "a Unix socket": lambda: socket.socket(socket.AF_UNIX),
    "a pair that can send to any path": lambda: socket.socketpair(type=socket.SOCK_DGRAM),
    "a lease that would block a reader": lease,
    "memory in a file": lambda: os.memfd_create("hidden"),
    "shared memory": lambda: mmap.mmap(-1, 4096),
    "memory that outlasts the command": lambda: libc.shmctl(checked(libc.shmget(0, 1, 0o600)), 0, 0),
    "disk without a write": allocate,
    "a folder that nobody can measure": lambda: os.mkdir("closed", 0o300),
    "a mask for such folders": lambda: changes(masked, lambda: os.umask(0o777)),
    "a program that /proc would hide": lambda: touch("unreadable", os.O_CREAT, 0o100),
    "a process that /proc would hide": lambda: changes(
        lambda: libc.prctl(PR_GET_DUMPABLE), lambda: libc.prctl(PR_SET_DUMPABLE, ctypes.c_long(0))
    ),
    "a process group of its own": lambda: changes(os.getpgrp, lambda: os.setpgid(0, 0)),
}

# A missing target would refuse each attempt, too.
for target in (other, secret):
    os.stat(target)
# The leader of a process group cannot try to leave it.
if child := os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
for name, attempt in ATTEMPTS.items():
    try:
        attempt()
        print(f"{name}: ALLOWED")
    except ProcessLookupError:
        print(f"{name}: NO GATEWAY")
    except OSError as error:
        print(f"{name}: refused ({error.strerror})")
print("done")
