"""Tools and namespaces of the operating system."""

import ctypes
import os
import subprocess

from errors import RigError

# See unshare(2).
CLONE_NEWNS = 0x0002_0000
CLONE_NEWNET = 0x4000_0000


def run(*command: object) -> str:
    """Runs a tool that must succeed, and returns its output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, check=False, text=True, stdin=subprocess.DEVNULL, capture_output=True)
    if done.returncode != 0:
        raise RigError(f"'{' '.join(words)}' has failed: {done.stderr.strip()}")
    return done.stdout.strip()


def isolate_mounts() -> None:
    """Only this process and its later children see what it mounts from now on. It must have no threads yet."""
    _unshare(CLONE_NEWNS)
    run("mount", "--make-rprivate", "/")


def isolate_network() -> None:
    """This process and its later children reach only each other."""
    _unshare(CLONE_NEWNET)
    run("ip", "link", "set", "lo", "up")


def _unshare(flags: int) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(flags) != 0:
        raise RigError(f"cannot create a namespace: {os.strerror(ctypes.get_errno())}")
