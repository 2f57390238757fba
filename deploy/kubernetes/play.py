"""Tests the environment, arguments, readiness probe and preStop hook of chinwag.yaml without Kubernetes.

Each pod is a network namespace, and /etc/hosts emulates the headless service. The test covers delayed DNS
records and changing addresses. It requires Linux, `ip`, PyYAML, and chinwag on the PATH. All child processes
exit with the script.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

import yaml

if sys.argv[1:] != ["inside"]:
    unshare = "unshare --map-root-user --net --pid --mount-proc --kill-child".split()
    os.execvp("unshare", [*unshare, sys.executable, __file__, "inside"])

*_, SET = yaml.safe_load_all(Path(__file__).with_name("chinwag.yaml").read_text())
[CONTAINER] = SET["spec"]["template"]["spec"]["containers"]
READY = CONTAINER["readinessProbe"]["exec"]["command"]
PRE_STOP = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]
MEMBERS = ["chinwag", "cluster", "members"]
BEGAN = time.monotonic()


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


def until(what, holds):
    deadline = time.monotonic() + 90
    while not holds():
        if time.monotonic() > deadline:
            shell("tail -n 30 /run/*/log")
            sys.exit(f"timed out waiting until: {what}")
        time.sleep(0.1)
    print(f"{time.monotonic() - BEGAN:5.1f} s  {what}", flush=True)


class Pod:
    made = 0

    def __init__(self, ordinal, host):
        Pod.made += 1
        self.name, self.ip = f"{SET['metadata']['name']}-{ordinal}", f"10.0.0.{host}"
        self.root, self.net = Path("/run", self.name), f"pod{Pod.made}"
        self.env, fields = {"PATH": os.environ["PATH"]}, {"metadata.name": self.name, "status.podIP": self.ip}
        for it in CONTAINER["env"]:
            value = it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            self.env[it["name"]] = f"{self.root}{value}" if value.startswith("/") else value
        shell(f"""install -D -m 440 /run/cluster.secret {self.env["CHINWAG_SECRET"]}
            ip netns add {self.net}
            ip link add {self.net} master pods up type veth peer eth0 netns {self.net}
            ip -n {self.net} address add {self.ip}/24 dev eth0
            ip -n {self.net} link set eth0 up
            ip -n {self.net} link set lo up""")
        self.member = self.start("chinwag", *CONTAINER["args"])

    def start(self, *command):
        with open(self.root / "log", "a") as log:
            inside = ["nsenter", f"--net=/run/netns/{self.net}", *command]
            return subprocess.Popen(inside, env=self.env, stdout=subprocess.PIPE, stderr=log, text=True)

    def run(self, *command):
        """Runs a command in the pod. Returns its output, or None if it failed."""
        printed, _ = (process := self.start(*command)).communicate(timeout=90)
        return None if process.returncode else printed

    def delete(self):
        self.member.kill()
        self.member.wait()
        shell(f"ip link delete {self.net}; ip netns delete {self.net}")


def publish():
    Path("/run/hosts").write_text("".join(f"{it.ip} {it.name}.{SET['spec']['serviceName']}\n" for it in pods))


def settle(what):
    """Waits until all pods are ready and list every key, and then writes another key."""
    until(
        what,
        lambda: all(
            it.run(*READY) and it.run("chinwag", "list", "--consistency", "all") == "".join(keys)
            for it in pods
        ),
    )
    assert pods[-1].run("chinwag", "put", f"key{len(keys)}", what)
    keys.append(f"key{len(keys)}\n")


shell("""mount -t tmpfs none /run; touch /run/hosts; mount --bind /run/hosts /etc/hosts
    ip link add pods up type bridge; chinwag auth secret new --out /run/cluster.secret""")
ordinals, keys = range(SET["spec"]["replicas"]), []
pods = [Pod(it, 10 + it) for it in ordinals]
until("all pods run without DNS", lambda: all(it.run(*MEMBERS) for it in pods))
assert not any(it.run(*READY) for it in pods)
publish()
settle("the names resolve, and the pods form one cluster")

for ordinal in reversed(ordinals):
    assert pods[ordinal].run(*PRE_STOP)
    pods[ordinal].member.terminate()
    assert pods[ordinal].member.wait() == 0
    pods[ordinal].delete()
    pods[ordinal] = Pod(ordinal, 20 + ordinal)
    settle(f"{pods[ordinal].name} has rejoined at a new address while its DNS record is stale")
    publish()

pods[1].delete()
waiting = pods[0].start(*PRE_STOP)
until(
    "preStop waits while another pod is down",
    lambda: f"{pods[1].name} is not responding" in (pods[0].root / "log").read_text(),
)
assert waiting.poll() is None
pods[1] = Pod(1, 31)
until("preStop finishes when that pod is back", lambda: waiting.poll() == 0)

for what, hosts in [("new addresses", [40, 41, 42, 43]), ("each other's addresses", [41, 42, 43, 40])]:
    for pod in pods:
        pod.delete()
    pods = [Pod(*it) for it in zip(ordinals, hosts, strict=True)]
    until(f"all pods restarted at {what}", lambda: all(it.run(*MEMBERS) for it in pods))
    publish()
    settle("DNS is updated, and no key is lost")
