"""The image, the Compose file and the release workflow, as far as they run without an engine.

No base image is pulled. The image's runtime stage is built on a stand-in of this machine's
programs, with SPRAWL_BINARIES in place of its build stage.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from nodes import wait_for
from throwaway_root import AS_ROOT, PATH, ThrowawayRoot, library_folder

REPOSITORY = Path(__file__).parents[2]
DOCKERFILE = REPOSITORY / "deploy/docker/Dockerfile"
BINARIES = Path(os.environ["SPRAWL_BINARIES"])
WORKSPACE = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]
NODES = ["node-1", "node-2", "node-3"]
SELF_TEST = "sprawlctl test --count 200 --silence 1s"


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


def compose(**variables):
    command = ["docker-compose", "-f", DOCKERFILE.with_name("compose.yaml"), "config"]
    environment = {"PATH": os.environ["PATH"], **variables}
    return json.loads(run(*command, "--format", "json", env=environment))["services"]


def copy(source, target):
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def write_base_image(folder):
    """Writes a base image with the programs and libraries that the runtime stage needs."""
    tree = folder / "tree"
    programs = [shutil.which(name, path=PATH) for name in ("groupadd", "useradd", "install")]
    programs += ["/bin/sh"]
    libraries = re.findall(r"(/\S+) \(0x", run("ldd", *programs, BINARIES / "sprawl"))
    for path in {*programs, *libraries}:
        # The image's user could not read a development build's libraries in their own folder.
        is_system = path.startswith(("/bin/", "/lib", "/usr/"))
        copy(path, tree / (path[1:] if is_system else f"usr/lib/{Path(path).name}"))
    for name in ("etc", "var/lib", "tmp"):
        (tree / name).mkdir(parents=True)
    (tree / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (tree / "etc/group").write_text("root:x:0:\n")
    text = f"FROM scratch\nCOPY tree /\nENV PATH={PATH}\n"
    if library_folder(BINARIES / "sprawl"):
        text += "ENV LD_LIBRARY_PATH=/usr/lib\n"
    (folder / "Dockerfile").write_text(text)


@pytest.fixture
def buildah(tmp_path):
    """Runs buildah with its own storage, and without a network."""
    command = [*AS_ROOT, "unshare", "--net", "buildah", "--storage-driver", "vfs"]
    command += ["--root", tmp_path / "storage", "--runroot", tmp_path / "run"]
    yield lambda *arguments: run(*command, *arguments).strip()
    run(*AS_ROOT, "rm", "-rf", tmp_path / "storage", tmp_path / "run")


def test_build_stage_has_the_rust_version_of_the_workspace():
    assert f"rust:{WORKSPACE['package']['rust-version']}-" in DOCKERFILE.read_text()


def test_image_sets_no_listen_address() -> None:
    assert "_ADDR" not in DOCKERFILE.read_text()


def test_build_context_has_every_workspace_member():
    included = re.findall(r"^!(.*)", (REPOSITORY / ".dockerignore").read_text(), re.MULTILINE)
    for member in WORKSPACE["members"]:
        assert any(Path(member).is_relative_to(folder) for folder in included), member


def test_compose_runs_this_version_and_publishes_only_on_loopback():
    services = compose()
    assert sorted(services) == ["minio", *NODES]
    for name in NODES:
        assert services[name]["image"] == f"sprawl:{WORKSPACE['package']['version']}"
        published = {port["target"]: port["published"] for port in services[name]["ports"]}
        advertised = services[name]["environment"]["SPRAWL_KAFKA_ADVERTISE_ADDR"]
        assert advertised == f"127.0.0.1:{published[9092]}"
    ports = [port for service in services.values() for port in service.get("ports", [])]
    assert {port["host_ip"] for port in ports} == {"127.0.0.1"}


def test_release_workflow_is_valid():
    assert run("actionlint", ".github/workflows/release.yml", cwd=REPOSITORY) == ""


@pytest.mark.long
def test_runtime_stage_runs_a_node_without_root(buildah, tmp_path):
    write_base_image(tmp_path / "base")
    stage = tmp_path / "build"
    copy("/etc/ssl/certs/ca-certificates.crt", stage / "etc/ssl/certs/ca-certificates.crt")
    run("install", "-D", "--strip", "-t", stage / "out", BINARIES / "sprawl")
    run("install", "--strip", BINARIES / "sprawlctl", stage / "out")
    build = ["build", "--pull=never", "--isolation", "chroot"]
    buildah(*build, "-t", "base", tmp_path / "base")
    build += ["--build-arg", "RUNTIME_IMAGE=localhost/base", "--build-context", f"build={stage}"]
    buildah(*build, "-t", "sprawl", "-f", DOCKERFILE, REPOSITORY)
    shutil.rmtree(tmp_path / "base")
    shutil.rmtree(stage)

    image = json.loads(buildah("inspect", "--type", "image", "sprawl"))["OCIv1"]["config"]
    assert image["User"] == "10001:10001"
    assert image["Entrypoint"] == ["/usr/local/bin/sprawl"]
    files = buildah("mount", buildah("from", "--pull=never", "sprawl"))
    with ThrowawayRoot(tmp_path, {"/mnt/image": files}, BINARIES / "sprawl") as root:
        # As with `docker run --read-only`: only the volume is writable.
        root.run("""
            cp -a /mnt/image/var/lib/sprawl /run/volume
            mount --bind /run/volume /mnt/image/var/lib/sprawl
            for name in dev proc sys; do mount --bind /$name /mnt/image/$name; done
        """)
        inside = f"chroot --userspec {image['User']} /mnt/image"
        environment = dict(variable.split("=", 1) for variable in image["Env"])
        assert "SPRAWL_HTTP_ADDR" not in environment, "the node listens on loopback by default"
        exposed = environment | {"SPRAWL_HTTP_ADDR": "0.0.0.0"}
        node = root.start(f"exec {inside} {image['Entrypoint'][0]}", exposed)

        def is_ready():
            assert node.poll() is None, "the node exited"
            # Published ports arrive at an address other than 127.0.0.1.
            return root.attempt("curl -fs http://127.0.0.2:9070/health/ready").returncode == 0

        wait_for("the node to be ready", is_ready, 60)
        root.run(f"{inside} {SELF_TEST}", environment)
        assert root.run("stat -c %u:%g /run/volume/identity") == "10001:10001\n"


def create_hosts(root, names):
    """Gives each name a network namespace, with an address on a common bridge."""
    root.run("ip link add bridge0 type bridge; ip link set bridge0 up; : >/etc/resolv.conf")
    for number, name in enumerate(names, 1):
        root.run(f"""
            unshare --net sh -c 'echo $$ >/run/{name}.pid; exec sleep infinity' >/dev/null 2>&1 &
            until [ -s /run/{name}.pid ]; do sleep 0.1; done
            ip link add {name} type veth peer eth0 netns $!
            ip link set {name} master bridge0 up
            nsenter -n -t $! sh -ec 'ip address add 10.0.0.{number}/24 dev eth0
                ip link set eth0 up; ip link set lo up'
            echo 10.0.0.{number} {name} >>/etc/hosts
        """)


def on_host(name):
    return f"nsenter -n -t $(cat /run/{name}.pid)"


@pytest.mark.long
def test_compose_services_form_a_cluster_that_archives_to_minio(tmp_path):
    services = compose(SPRAWL_STORAGE_SEGMENT_AGE="2s")
    mounts = {"/usr/local/bin": BINARIES, "/usr/local/sbin": Path(shutil.which("minio")).parent}
    with ThrowawayRoot(tmp_path, mounts, BINARIES / "sprawl") as root:
        create_hosts(root, services)
        for name, service in services.items():
            volume = service["volumes"][0]["target"]
            command = shlex.join(service.get("entrypoint") or ["sprawl"])
            environment = {"HOME": volume, "SPRAWL_DATA_DIR": volume} | service["environment"]
            script = f"mkdir -p {volume}; mount -t tmpfs tmpfs {volume}; exec {command}"
            root.start(
                f"exec {on_host(name)} unshare --mount --propagation unchanged "
                f"sh -ec {shlex.quote(script)}",
                environment,
            )

        def is_healthy(name):
            check = shlex.join(services[name]["healthcheck"]["test"][1:])
            return root.attempt(f"{on_host(name)} {check}").returncode == 0

        wait_for("healthy nodes", lambda: all(map(is_healthy, NODES)), 120)
        assert root.run(f"{on_host('node-1')} sprawlctl nodes").count("healthy") == 3
        root.run(f"{on_host('node-2')} {SELF_TEST}")
        root.run(f"{on_host('node-3')} sprawlctl publish --topic archived --payload hello")

        def archived_messages():
            urls = " ".join(f"http://{name}:9070/store" for name in NODES)
            lines = root.run(f"{on_host('minio')} curl -fsw '\\n' {urls}").splitlines()
            return sum(json.loads(line)["cloud"]["message_count"] for line in lines if line)

        wait_for("a segment in MinIO", archived_messages, 60)
