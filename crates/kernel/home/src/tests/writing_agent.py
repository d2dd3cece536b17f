"""An agent that writes to its files in each way that the seccomp filter of agents allows.

It answers each line of its input with a line, once it has done what the line says. `begin` starts
a fresh process for a history, so that Python starts only once.
"""

import contextlib
import ctypes
import fcntl
import mmap
import os
import platform
import queue
import socket
import struct
import threading
import traceback
from collections.abc import Callable

PAGE = 4096
FILE_BYTES = 2 * PAGE
READ, READ_WRITE = mmap.PROT_READ, mmap.PROT_READ | mmap.PROT_WRITE
IO_SETUP, IO_SUBMIT, IO_GETEVENTS = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}[platform.machine()]
CLOSE_RANGE, CLOSE_RANGE_UNSHARE = 436, 2
AT_FDCWD, AT_SYMLINK_FOLLOW = -100, 0x400
PUNCH_HOLE_AND_KEEP_SIZE = 3

libc = ctypes.CDLL(None, use_errno=True)


def call(function: str, *arguments: int | bytes) -> int:
    """Calls a function of the C library whose arguments are all words."""
    words = [ctypes.c_long(it) if isinstance(it, int) else it for it in arguments]
    pointer = getattr(libc, function)
    pointer.restype = ctypes.c_long if function in ("mmap", "syscall") else ctypes.c_int
    result: int = pointer(*words)
    if result == -1:
        raise OSError(ctypes.get_errno(), function)
    return result


def open_by(route: str, name: str) -> int:
    """Opens a file, perhaps by a name for which the kernel reports nothing to its directory."""
    if route == "own-name":
        return os.open(name, os.O_RDWR)
    if route == "tmpfile":
        file = os.open("tmp", os.O_TMPFILE | os.O_RDWR, 0o600)
        os.write(file, b"t" * FILE_BYTES)
        call("linkat", AT_FDCWD, b"/proc/thread-self/fd/%d" % file, AT_FDCWD, b"new", AT_SYMLINK_FOLLOW)
        os.rename("new", name)
        return file
    other = "other" if route == "unlinked-name" else f"tmp/{os.stat(name).st_ino}"
    with contextlib.suppress(FileExistsError):
        os.link(name, other)
    file = os.open(other, os.O_RDWR)
    if route == "unlinked-name":
        os.unlink(other)
    return file


class Writer:
    """The descriptors, mappings and asynchronous writes of one table of descriptors."""

    def __init__(self) -> None:
        self.kept: dict[str, int | socket.socket] = {}
        self.mappings: dict[str, int] = {}
        self.ring = ctypes.c_ulong()
        self.in_flight = 0

    def take(self, route: str, name: str) -> int:
        kept = self.kept.pop(name, None)
        if isinstance(kept, socket.socket):
            with kept:
                return socket.recv_fds(kept, 1, 1)[1][0]
        if kept is None and route == "tmpfile" and name in self.mappings:
            route = "own-name"
        return open_by(route, name) if kept is None else kept

    def leave(self, afterwards: str, name: str, file: int) -> None:
        if afterwards == "keep":
            self.kept[name] = file
            return
        if afterwards == "send":
            sender, self.kept[name] = socket.socketpair()
            with sender:
                socket.send_fds(sender, [b"x"], [file])
        os.close(file)

    def run(self, in_child: bool, name: str, route: str, way: str, afterwards: str, value: str) -> None:
        file = self.take(route, name)
        offset, data = int(value) % 2 * PAGE, b"%8d" % int(value)
        if not in_child:
            self.write(way, name, file, offset, data)
        elif child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
        else:
            writer = Writer()
            writer.write(way, name, file, offset, data)
            writer.complete()
            os._exit(0)
        self.leave(afterwards, name, file)

    def write(self, way: str, name: str, file: int, offset: int, data: bytes) -> None:
        if way == "pwrite":
            os.pwrite(file, data, offset)
        elif way == "pwrite-with-old-time":
            before = os.fstat(file)
            os.pwrite(file, data, offset)
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        elif way == "truncate":
            os.ftruncate(file, offset)
            os.ftruncate(file, FILE_BYTES)
        elif way == "fallocate":
            call("fallocate", file, PUNCH_HOLE_AND_KEEP_SIZE, offset, PAGE)
        elif way == "chmod":
            os.fchmod(file, os.fstat(file).st_mode ^ 0o040)
        elif way in ("splice", "sendfile", "copy_file_range"):
            self.transfer(way, file, offset, data)
        elif way.endswith("mapping"):
            self.write_mapped(way, name, file, offset, data)
        else:
            self.submit(way == "direct-io_submit", file, offset, data)

    def transfer(self, way: str, file: int, offset: int, data: bytes) -> None:
        if way == "splice":
            source, sink = os.pipe()
            os.write(sink, data)
            os.close(sink)
            os.splice(source, file, len(data), offset_dst=offset)
        else:
            source = os.open("tmp", os.O_TMPFILE | os.O_RDWR, 0o600)
            os.write(source, data)
            if way == "sendfile":
                os.lseek(file, offset, os.SEEK_SET)
                os.sendfile(file, source, 0, len(data))
            else:
                os.copy_file_range(source, file, len(data), 0, offset)
        os.close(source)

    def write_mapped(self, way: str, name: str, file: int, offset: int, data: bytes) -> None:
        address = self.mappings.pop(name, 0) or call("mmap", 0, FILE_BYTES, READ, mmap.MAP_SHARED, file, 0)
        call("mprotect", address, FILE_BYTES, READ_WRITE)
        ctypes.memmove(address + offset, data, len(data))
        if way == "brief-mapping":
            call("munmap", address, FILE_BYTES)
            return
        if way == "protected-mapping":
            call("mprotect", address, FILE_BYTES, READ)
        self.mappings[name] = address

    def submit(self, is_direct: bool, file: int, offset: int, data: bytes) -> None:
        """Begins an asynchronous write, and does not wait for its end."""
        if not self.ring.value:
            call("syscall", IO_SETUP, 64, ctypes.addressof(self.ring))
        page = call("mmap", 0, PAGE, READ_WRITE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)
        ctypes.memmove(page, data, len(data))
        request = ctypes.create_string_buffer(struct.pack("=16xHxxIQQq16x", 1, file, page, PAGE, offset))
        fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT if is_direct else 0)
        call("syscall", IO_SUBMIT, self.ring.value, 1, struct.pack("P", ctypes.addressof(request)))
        fcntl.fcntl(file, fcntl.F_SETFL, 0)
        self.in_flight += 1

    def complete(self) -> None:
        event = (ctypes.c_int64 * 4)()
        while self.in_flight:
            self.in_flight -= call("syscall", IO_GETEVENTS, self.ring.value, 1, 1, ctypes.addressof(event), 0)
            assert event[2] == PAGE, event[2]


class Loner:
    """A thread with a table of descriptors of its own."""

    def __init__(self) -> None:
        self.writer = Writer()
        self.jobs: queue.Queue[Callable[[], object]] = queue.Queue()
        start_thread(self.work)
        self.do(lambda: call("syscall", CLOSE_RANGE, 3, 2**32 - 1, CLOSE_RANGE_UNSHARE))

    def work(self) -> None:
        while True:
            self.jobs.get()()
            self.jobs.task_done()

    def do(self, job: Callable[[], object]) -> None:
        self.jobs.put(job)
        self.jobs.join()


def start_thread(work: Callable[[], None]) -> None:
    def run() -> None:
        try:
            work()
        except BaseException:  # noqa: BLE001 (the test would wait for a failed thread for good)
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=run).start()


def next_order() -> list[str]:
    """Reads a line. The test sends no second line before the answer, so nothing stays behind."""
    return os.read(0, 4096).decode().split()


def answer() -> None:
    os.write(1, b"%d\n" % os.getpid())


def obey(actor: str) -> None:
    loner = Loner() if actor == "lone-thread" else None
    writer = loner.writer if loner else Writer()
    answer()
    while (order := next_order()) not in ([], ["end"]):
        job = writer.complete if order == ["complete"] else lambda: writer.run(actor == "child", *order)
        loner.do(job) if loner else job()
        answer()
    os._exit(0)


def begin(actor: str, home: str) -> None:
    os.chdir(home)
    if actor == "last-thread":
        start_thread(lambda: obey(actor))
        libc.pthread_exit(None)
    obey(actor)


while beginning := next_order():
    if agent := os.fork():
        assert os.waitpid(agent, 0)[1] == 0
        answer()
    else:
        begin(*beginning[1:])
