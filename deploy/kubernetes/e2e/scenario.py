#!/usr/bin/env python3
"""Upgrades, scales, damages and restores a Helm release under continuous writes. Start it with run.sh.

After each step, the cluster must become healthy by itself, every acknowledged put must be readable, every
deleted key must be absent, and no node may have failed. E2E_RATE limits the writes per second.
The last steps check that only a first installation creates a cluster. The old chart comes from the Git history.
"""

import base64
import json
import os
import re
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path

from workload import Service, Workload

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "deploy/helm/chinwag"
NODES = "app.kubernetes.io/name=chinwag"
STATE = Path(os.environ["KUBECONFIG"]).parent
TIMEOUT_SECONDS = 280  # A node stops anyway after 300 s, which would hide a blocked shutdown.
SMALL_PODS = "resources.requests.cpu=10m,resources.limits.memory=384Mi"


def run(command, *arguments, stdin=None, check=True):
    words = [*command.split(), *arguments]
    result = subprocess.run(words, input=stdin, capture_output=True, timeout=TIMEOUT_SECONDS, cwd=STATE)
    assert result.returncode == 0 or not check, f"`{command}` failed: {result.stderr.decode()}"
    return result.stdout


def get(resource):
    return json.loads(run(f"kubectl get {resource} --output json"))


def chinwag(command, stdin=b""):
    return run(f"kubectl exec --stdin chinwag-0 -- chinwag {command}", stdin=stdin)


def helm(values, flags="", chart=CHART):
    run(f"helm upgrade --install --reset-then-reuse-values --set {values} {flags} chinwag", chart)


def previous_chart():
    script = (ROOT / "tests/scripts/upgrade/run.py").read_text()
    [commit] = re.findall(r'^PREVIOUS_RELEASE = "(\w+)"', script, re.MULTILINE)
    run("tar --extract", stdin=run("git -C", ROOT, "archive", commit, "deploy/helm"))
    return STATE / CHART.relative_to(ROOT)


def delete_volumes():
    """Waits for the pods to stop. Scale to 0 first, or the last node with data delays its shutdown."""
    run("kubectl delete persistentvolumeclaims --all")


def jobs():
    """Returns the name and the identity of each Job, so that a Job that was created again is a new one."""
    return {(job["metadata"]["name"], job["metadata"]["uid"]) for job in get("jobs")["items"]}


@contextmanager
def creates_no_cluster(title, pod):
    """Checks that the block starts no Job, and that the node in `pod` then runs, but waits for a cluster."""
    before = jobs()
    yield
    eventually(lambda: run(f"kubectl exec {pod} -- chinwag cluster members"))
    assert jobs() == before, f"{title} has started a Job: {jobs() - before}"
    readiness = subprocess.run(
        f"kubectl exec {pod} -- chinwag cluster status --ready".split(), capture_output=True
    )
    assert readiness.returncode, f"{pod} is ready after {title}"
    print(f"{title} creates no cluster", flush=True)


def watch(path, handle):
    """Calls `handle` with every version of the objects at an API path, in a background thread."""

    def follow():
        while True:  # The API server ends a watch after about half an hour.
            with subprocess.Popen(["kubectl", "get", "--raw", path], stdout=subprocess.PIPE) as kubectl:
                for line in kubectl.stdout:
                    if (event := json.loads(line))["type"] != "ERROR":
                        handle(event["object"])

    threading.Thread(target=follow, daemon=True).start()


def eventually(check):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(3)


def connect(name, port, token):
    authority = base64.b64decode(get("secret chinwag-http")["data"]["ca.crt"]).decode()
    service = Service(name, port, authority, token)

    def update(endpoint_slice):
        ready = [
            endpoint for endpoint in endpoint_slice["endpoints"] or [] if endpoint["conditions"]["ready"]
        ]
        service.addresses = [endpoint["addresses"][0] for endpoint in ready]

    selector = f"kubernetes.io/service-name={name}"
    update(get(f"endpointslices --selector {selector}")["items"][0])
    watch(
        f"/apis/discovery.k8s.io/v1/endpointslices?watch=1&resourceVersion=0&labelSelector={selector}", update
    )
    return service


def cluster_status():
    """Fails if the cluster is degraded."""
    return json.loads(chinwag("cluster status --wait --json"))


def check_healthy(replicas):
    """Checks that Kubernetes and chinwag agree on `replicas` stable nodes, and returns the cluster's status."""
    stateful_set, *pods = get(f"statefulsets,pods --selector {NODES}")["items"]
    rollout = stateful_set["status"]
    assert rollout.get("observedGeneration") == stateful_set["metadata"]["generation"], rollout
    assert rollout.get("readyReplicas") == rollout.get("updatedReplicas") == len(pods) == replicas, rollout
    assert not any("deletionTimestamp" in pod["metadata"] for pod in pods), "a pod is terminating"
    status = cluster_status()
    assert len(status["members"]) == replicas, status
    assert not (status["in_progress"] or status["under_replicated"] or status["warnings"]), status
    assert all(member["usage"] and member["usage"]["hints"] == 0 for member in status["members"]), status
    return status


def create_node_certificate():
    request = "openssl req -x509 -newkey rsa:2048 -nodes"
    run(f"{request} -subj /CN=authority -keyout ca.key -out ca.crt")
    run(
        f"{request} -subj /CN=node -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key"
        " -addext subjectAltName=DNS:member.chinwag.internal -addext basicConstraints=CA:FALSE"
        " -addext extendedKeyUsage=serverAuth,clientAuth"
    )
    run("kubectl create secret generic node-tls --from-file ca.crt --from-file tls.crt --from-file tls.key")


class Scenario:
    def __init__(self):
        self.crashes = set()
        watch(f"/api/v1/pods?watch=1&resourceVersion=0&labelSelector={NODES}", self.record_crashes)
        helm(f"{SMALL_PODS},image.tag=old", chart=previous_chart())
        eventually(lambda: check_healthy(4))
        token = chinwag("auth credential create workload --role read-write").decode().strip()
        service = connect("chinwag-http", 8443, token)
        self.workload = Workload(service, float(os.environ.get("E2E_RATE", 10)))
        self.workload.start()

    def record_crashes(self, pod):
        for container in pod["status"].get("containerStatuses", []):
            exit_code = container["lastState"].get("terminated", {}).get("exitCode")
            # A removed node exits once, successfully, after it has handed off its data.
            if container["restartCount"] > (0 if exit_code else 1):
                self.crashes.add((pod["metadata"]["name"], exit_code))

    @contextmanager
    def step(self, title, replicas, keeps_members=False):
        print(f"{title:<44}", end="", flush=True)
        started = time.monotonic()
        before = self.workload.outcomes.copy()
        epoch = cluster_status()["epoch"]
        yield
        status = eventually(lambda: check_healthy(replicas))
        assert status["epoch"] == epoch or not keeps_members, f"a restart changed the configuration: {status}"

        def check_writes():
            assert (self.workload.outcomes - before)["acknowledged"] >= 50, "too few writes succeed"

        eventually(check_writes)
        self.workload.verify(self.workload.snapshot())
        assert not self.crashes, f"containers failed: {self.crashes}"
        writes = self.workload.outcomes - before
        seconds = time.monotonic() - started
        print(
            f"{seconds:4.0f} s {writes['acknowledged']:5} acknowledged {writes['failed']:4} failed",
            flush=True,
        )

    def upgrade(self):
        with self.step("write to the old version", 4):
            pass
        with self.step("rolling upgrade", 4):
            before = jobs()
            helm("image.tag=new")
            assert jobs() == before, "the upgrade has started a Job"
        with self.step("raise the cluster version", 4):
            chinwag("cluster upgrade")

    def scale(self):
        with self.step("scale to 6 with helm", 6):
            helm("replicas=6")
        with self.step("scale to 3 with helm", 3):
            helm("replicas=3")
        assert len(list(STATE.glob("volumes/*/member.retired"))) == 3, "a node was not decommissioned"
        with self.step("scale to 5 with kubectl", 5):
            run("kubectl scale statefulset chinwag --replicas 5")
        with self.step("scale to 4 while the last pod hangs", 4):
            container = get("pod chinwag-4")["status"]["containerStatuses"][0]["containerID"].split("/")[-1]
            run(f"ctr tasks kill --signal SIGSTOP {container}")
            run("kubectl scale statefulset chinwag --replicas 4")
            run(f"ctr tasks kill --signal SIGKILL {container}")
        with self.step("scale to 5 with the removed node's volume", 5):
            run("kubectl scale statefulset chinwag --replicas 5")

    def delete_pods(self):
        with self.step("delete the first pod with its volume", 5):
            run("kubectl delete persistentvolumeclaim/data-chinwag-0 pod/chinwag-0")
        with self.step("rolling restart", 5, keeps_members=True):
            run("kubectl rollout restart statefulset chinwag")
        with self.step("delete all pods", 5, keeps_members=True):
            run("kubectl delete pods --all")

    def back_up_and_restore(self):
        """Restores into a smaller cluster with a new secret, zones, its own CA and the Redis protocol."""
        token = chinwag("auth credential create e2e --role admin").decode().strip()
        expected = self.workload.snapshot()
        backup = chinwag("cluster backup -")
        self.workload.stopping.set()
        self.workload.join()
        run("helm uninstall chinwag")
        run("kubectl delete persistentvolumeclaims,secrets,jobs --all")

        create_node_certificate()
        features = "zones.enabled=true,resp.enabled=true,tls.existingSecret=node-tls"
        self.values = f"{SMALL_PODS},image.tag=new,replicas=3,{features}"
        # The first installation fails, and leaves its Job and its volumes behind.
        helm(f"{self.values},image.tag=missing,image.pullPolicy=Never")
        eventually(lambda: run("kubectl get persistentvolumeclaim data-chinwag-0"))
        run("helm uninstall chinwag")
        helm(self.values, "--wait --wait-for-jobs")
        status = eventually(lambda: check_healthy(3))
        assert all(
            member["zone"] == "east" and not member["usage"]["keys"] for member in status["members"]
        ), status
        chinwag("cluster restore -", stdin=backup)

        self.workload.service = connect("chinwag-http", 8443, token)
        self.workload.verify(expected)
        with connect("chinwag-resp", 6379, token).connect() as redis:
            redis.sendall(f"AUTH {token}\r\n".encode())
            assert (reply := redis.recv(1024)) == b"+OK\r\n", reply
        assert not self.crashes, f"containers failed: {self.crashes}"
        print(f"back up, reinstall and restore: {len(expected)} keys verified")

    def lose_all_volumes(self):
        with creates_no_cluster("helm upgrade with empty volumes", "chinwag-0"):
            helm("replicas=0")
            delete_volumes()
            helm("replicas=4")
        with creates_no_cluster("helm rollback", "chinwag-0"):
            run("helm rollback chinwag 1")
        with creates_no_cluster("a second helm install", "chinwag-0"):
            run("helm uninstall --cascade foreground --wait chinwag")
            helm(self.values)
        chinwag("cluster init")
        eventually(lambda: check_healthy(3))
        run("helm uninstall --cascade foreground --wait chinwag")

    def apply_rendered_chart(self):
        def apply(values):
            values += f",{SMALL_PODS},image.tag=new,replicationFactor=1,clusterSecret.existingSecret=chinwag"
            run("kubectl apply --filename -", stdin=run(f"helm template plain --set {values}", CHART))

        apply("replicas=1")
        run("kubectl wait --for condition=Complete --timeout 4m job/plain-chinwag-init-1")
        run("kubectl rollout status statefulset/plain-chinwag")
        with creates_no_cluster("a second helm template | kubectl apply", "plain-chinwag-0"):
            apply("replicas=0")
            delete_volumes()
            apply("replicas=1")
        assert not self.crashes, f"containers failed: {self.crashes}"


def abort(failure):
    """Fails the test if a background thread fails, because its checks would no longer run."""
    threading.__excepthook__(failure)
    os._exit(1)


def main():
    threading.excepthook = abort
    try:
        scenario = Scenario()
        scenario.upgrade()
        scenario.scale()
        scenario.delete_pods()
        scenario.back_up_and_restore()
        scenario.lose_all_volumes()
        scenario.apply_rendered_chart()
    except Exception:
        for command in ["get pods,jobs", "logs --selector app.kubernetes.io/instance --prefix --tail 10"]:
            print(f"\n{run(f'kubectl {command}', check=False).decode()}", file=sys.stderr)
        raise


if __name__ == "__main__":
    main()
