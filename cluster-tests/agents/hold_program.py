"""Blocks each `execve` of the program in the first argument, for as long as this script runs.

Prints a line when the block begins, and another line when a process waits for the program.
"""

import fcntl
import os
import signal
import sys

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGIO})
# The kernel lets every `open` of a file wait for the holder of the file's lease.
fcntl.fcntl(os.open(sys.argv[1], os.O_RDONLY), fcntl.F_SETLEASE, fcntl.F_WRLCK)
print("held", flush=True)
signal.sigwait({signal.SIGIO})
print("awaited", flush=True)
signal.pause()
