"""A cluster of named hosts on one machine. It needs the namespaces that `run` makes."""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

HOSTS_MAX = 10


def wait_for(what: str, holds: Callable[[], object], seconds: int = 90) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"timed out waiting until {what}"
        time.sleep(0.2)


class Lab:
    """The daemon of disk D of host H listens at node-H:4000D. The first of each host serves its console at 127.0.0.1:408H."""

    def __init__(self, folder: Path, size: str) -> None:
        self.folder, self.size = folder, size
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        hosts = folder / "hosts"
        hosts.write_text("127.0.0.1 localhost\n" + "".join(f"10.0.0.{n} node-{n}\n" for n in range(1, HOSTS_MAX + 1)))
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
        subprocess.run(["mount", "--bind", folder, "/srv"], check=True)
        subprocess.run("ip link set lo up && ip address add 10.0.0.1/24 dev lo", shell=True, check=True)
        socket.sethostname("node-1")
        for name in ("TORUS_CREDENTIALS", "TORUS_INSECURE"):
            os.environ.pop(name, None)
        os.environ.update(
            TORUS_CLUSTER="node-1:40000,node-2:40000,node-3:40000",
            TORUS_JOURNAL="/srv/journal",
            XDG_CONFIG_HOME="/srv/config",
            NO_PROXY="*",
        )

    def start(self, name: str, *command: str) -> None:
        with self.log(name).open("ab") as log:
            self.processes[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes.pop(name).wait()

    def kill(self, prefix: str) -> None:
        for name in [it for it in self.processes if it.startswith(prefix)]:
            self.processes[name].kill()
            self.processes.pop(name).wait()

    def daemon(self, host: int, disk: int, *options: str, http: str = "", tls: str = "") -> None:
        name, address = f"node-{host}/disk{disk}", (f"node-{host}", 40000 + disk)
        web = ["--no-http"] if disk else ["--http-address", http or f"127.0.0.1:{4080 + host}"]
        web += ["--http-tls", tls] if tls else []
        place = ["--data-dir", f"/srv/{name}", "--peer-address", f"{address[0]}:{address[1]}", "--machine", address[0]]
        self.start(
            name.replace("/", "."), "torusd", "--config", "/dev/null", "--size", self.size, *place, *web, *options
        )

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(address) == 0

        wait_for(f"{name} listens", listens)

    def join(self, host: int, disk: int, token: str = "", *options: str) -> None:
        token = token or self.ctl("token", "create")["token"]
        self.daemon(host, disk, "--join", "node-1:40000", "--token", token, *options)

    def form(self, hosts: int, disks: int, *options: str) -> None:
        self.daemon(1, 0, *options)
        token = Path("/srv/node-1/disk0/join-token").read_text().strip()
        for host in (2, 3):
            self.join(host, 0, token, *options)
        self.ctl("init", "--replication", "3")
        for host, disk in [(h, d) for h in range(1, hosts + 1) for d in range(disks) if h > 3 or d]:
            self.join(host, disk, "", *options)
        wait_for("all have joined", lambda: sum(it["state"] == "up" for it in self.peers()) == hosts * disks)
        self.ctl("peer", "add", "--all-peers")
        self.ctl("wait", "--healthy", "--timeout", "3m")

    def ctl(self, *arguments: str, **environment: str) -> Any:
        command, env = ["torusctl", "--json", *arguments], os.environ | environment
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return json.loads(done.stdout)

    def peers(self) -> list[Any]:
        return list(self.ctl("peer", "list")["peers"])

    def serve(self, port: int, *volumes: str) -> None:
        self.log(f"nbd{port}").unlink(missing_ok=True)
        self.start(f"nbd{port}", "torusblk", "nbdserve", *volumes, "--listen", f"127.0.0.1:{port}")
        wait_for("the volumes are served", lambda: "Ready" in self.log(f"nbd{port}").read_text())

    def write(self, port: int, volume: str, mebibytes: int) -> None:
        command = ["qemu-io", "-f", "raw", "-c", f"write -P 0x5a 0 {mebibytes}M", f"nbd://127.0.0.1:{port}/{volume}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def load(self, port: int, volume: str, *options: str) -> None:
        target = ["--ioengine=nbd", f"--uri=nbd://127.0.0.1:{port}/{volume}"]
        self.start(f"fio-{volume}", "fio", "--thread", "--name=load", *target, "--time_based", "--runtime=3h", *options)


@contextmanager
def lab(size: str) -> Iterator[Lab]:
    """After a failure it prints the end of every log. A panic is a failure."""
    own = Lab(Path(tempfile.mkdtemp(prefix="torus.")), size)
    try:
        yield own
        panics = [it.name for it in own.folder.glob("*.log") if "panicked" in it.read_text()]
        assert not panics, panics
    except BaseException:
        for log in sorted(own.folder.glob("*.log")):
            print(f"---- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
        raise
    finally:
        own.kill("")
        shutil.rmtree(own.folder)
