"""The tarball, the Debian package and `cargo install`, used as docs/operating/install.md describes.

DEPLOY_DIST       a folder that `make dist` wrote; otherwise SPRAWL_BINARIES are packaged
DEPLOY_SIMULATOR  the simulator to package with those; it may have planted bugs
DEPLOY_INSTALLED  the bin folder of a finished `cargo install`; otherwise the test runs one
DEPLOY_INSTALL_TARGET  a folder in which that `cargo install` keeps its build
"""

import contextlib
import gzip
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from nodes import BINARIES, Node, wait_for
from throwaway_root import ThrowawayRoot, library_folder

REPOSITORY = Path(__file__).parents[2]
SELF_TEST = "sprawlctl test --count 200 --silence 1s"
AS_SPRAWL = "setpriv --reuid sprawl --regid sprawl --clear-groups --no-new-privs"
UNIT = "/usr/lib/systemd/system/sprawl.service"
ENABLED = "/etc/systemd/system/multi-user.target.wants/sprawl.service"


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


def dist(out, **variables):
    environment = {k: v for k, v in os.environ.items() if not k.startswith("DIST_")}
    environment |= {"DIST_OUT": out, "DIST_COMPRESSION": "1", **variables}
    command = [REPOSITORY / "deploy/package/dist"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def only(folder, pattern):
    (path,) = folder.glob(pattern)
    return path


@contextlib.contextmanager
def running_node(binaries, folder, *flags):
    """Yields the environment of a client of a new node, which must then shut down cleanly."""
    environment = {"PATH": str(binaries), "HOME": str(folder)}
    with Node(folder, flags, kafka=False, binaries=binaries, variables=environment) as node:
        yield environment | {"SPRAWL_NODES": node.url}
        node.stop()


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    if folder := os.environ.get("DEPLOY_DIST"):
        yield REPOSITORY / folder
        return
    out = tmp_path_factory.mktemp("dist")
    simulator = {"DIST_SIMULATOR": os.environ["DEPLOY_SIMULATOR"], "DIST_ALLOW_BUGS": "1"}
    result = dist(out, DIST_BINARIES=BINARIES, DIST_ALLOW_LIBRARIES="1", **simulator)
    assert result.returncode == 0, result.stderr
    yield out
    shutil.rmtree(out)


@pytest.fixture(scope="module")
def unpacked(packages, tmp_path_factory):
    folder = tmp_path_factory.mktemp("tarball")
    run("tar", "-xzf", only(packages, "*.tar.gz"), "-C", folder)
    yield only(folder, "sprawl-*")
    shutil.rmtree(folder)


@pytest.fixture
def root(packages, unpacked, tmp_path):
    with ThrowawayRoot(tmp_path, {"/mnt/dist": packages}, unpacked / "bin/sprawl") as root:
        yield root


def start_service(root, unit):
    """Runs the unit's command as its user, waits until it is ready, and returns its process."""
    settings = dict(re.findall(r"^(\w+)=(.*)$", root.run(f"cat {unit}"), re.MULTILINE))
    assert settings["User"] == settings["Group"] == "sprawl"
    script = f"set -a; . {settings['EnvironmentFile'].lstrip('-')}; echo $$ >/run/node.pid\n"
    script += f"cd {settings['WorkingDirectory']}; exec {AS_SPRAWL} {settings['ExecStart']}"
    node = root.start(script, root.libraries)

    def is_ready():
        assert node.poll() is None, "the node exited"
        return root.attempt("curl -fs http://127.0.0.1:9070/health/ready").returncode == 0

    wait_for("the node to be ready", is_ready, 60)
    return node


def stop_service(root, node):
    root.run("kill $(cat /run/node.pid)")
    assert node.wait(60) == 0


def stand_in(path, version, usage="", status=0):
    """Compiles a program that prints its version, and otherwise its usage."""
    source = f"""
        #include <stdio.h>
        #include <string.h>
        int main(int count, char **words) {{
            puts(strcmp(words[1], "--version") ? "{usage}" : "{path.name} {version}");
            return {status};
        }}
    """
    run("cc", "-x", "c", "-o", path, "-", input=source)


@pytest.mark.parametrize(
    ("simulator", "error"),
    [
        ({"version": "1.0.0", "usage": "--bug <BUG>"}, "has planted bugs"),
        ({"version": "1.0.0", "status": 1}, "was built with --cfg madsim"),
        ({"version": "0.9.0"}, "does not have the version 1.0.0"),
    ],
)
def test_dist_rejects_an_unfit_simulator(tmp_path, simulator, error):
    for name in ("sprawl", "sprawlctl"):
        stand_in(tmp_path / name, "1.0.0")
    stand_in(tmp_path / "sprawl-sim", **simulator)
    result = dist(tmp_path / "out", DIST_BINARIES=tmp_path, DIST_SIMULATOR=tmp_path / "sprawl-sim")
    assert result.returncode == 1
    assert error in result.stderr
    assert not (tmp_path / "out").exists()


def test_dist_rejects_a_binary_that_needs_another_library(tmp_path):
    (tmp_path / "main.c").write_text("int main(void) { return 0; }")
    run("cc", "-shared", "-o", "librocksdb.so", "main.c", cwd=tmp_path)
    run("cc", "-o", "sprawl", "main.c", "-Wl,--no-as-needed", "-L.", "-lrocksdb", cwd=tmp_path)
    result = dist(tmp_path / "out", DIST_BINARIES=tmp_path)
    assert result.returncode == 1
    assert "needs librocksdb.so, which other machines lack" in result.stderr
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("variables", "error"),
    [
        ({}, "has no executable sprawl"),
        ({"DIST_FORMATS": "rpm"}, "the formats are tar and deb"),
        ({"DIST_COMPRESSION": "fast"}, "it must be 1 to 9"),
    ],
)
def test_dist_rejects_invalid_settings(tmp_path, variables, error):
    result = dist(tmp_path / "out", DIST_BINARIES=tmp_path, **variables)
    assert result.returncode == 1
    assert error in result.stderr


@pytest.mark.long
class TestTarball:
    def test_checksums_cover_both_packages(self, packages):
        lines = run("sha256sum", "--check", "SHA256SUMS", cwd=packages).splitlines()
        assert [line.rpartition(".")[2] for line in lines] == ["gz: OK", "deb: OK"]

    def test_binaries_are_stripped(self, unpacked):
        for name in ("sprawl", "sprawlctl", "sprawl-sim"):
            sections = run("readelf", "--sections", "--wide", unpacked / "bin" / name)
            assert ".text" in sections
            assert ".symtab" not in sections
            assert ".debug_info" not in sections

    def test_node_passes_the_self_test(self, unpacked, tmp_path):
        configuration = unpacked / "etc/sprawl/sprawl.toml"
        with running_node(unpacked / "bin", tmp_path, "--config", configuration) as client:
            run(*SELF_TEST.split(), cwd=tmp_path, env=client)

    def test_sandbox_passes_the_self_test_under_chaos(self, unpacked, tmp_path):
        environment = {"PATH": str(unpacked / "bin"), "TMPDIR": str(tmp_path)}
        command = ["sprawlctl", "sandbox", "--chaos", "--", "sprawlctl", "test"]
        run(*command, env=environment, cwd=tmp_path)
        assert not list(tmp_path.iterdir())

    def test_simulator_judges_layouts_outside_a_checkout(self, unpacked, tmp_path):
        def simulate(*arguments):
            command = [unpacked / "bin/sprawl-sim", *arguments]
            options = {"capture_output": True, "text": True, "cwd": tmp_path, "env": {}}
            return subprocess.run(command, check=False, **options)

        assert "Usage: sprawl-sim verify" in simulate("verify", "--help").stdout
        small = ["verify", "--zones", "3", "--partitions", "6", "--seeds", "1", "--json"]
        passed = simulate(*small)
        assert passed.returncode == 0, passed.stdout
        features = json.loads(passed.stdout)["recovery"]["by-zone"]["features"]
        assert len(features) == 8
        assert all(0 < feature["resumed"]["max_ms"] <= 5000 for feature in features)
        failed = simulate(*small, "--replication", "1")
        assert failed.returncode == 1, failed.stdout
        assert json.loads(failed.stdout)["risk"]["zone"]["any_partition_lost"] > 0
        assert simulate("verify", "--zones", "4").returncode == 2

    def test_node_accepts_every_example_in_the_configuration(self, unpacked, root):
        text = (unpacked / "etc/sprawl/sprawl.toml").read_text()
        text = re.sub(r"^#(\w+ = )", r"\1", text, flags=re.MULTILINE)
        root.run("dpkg -i /mnt/dist/*.deb")
        root.run('printf %s "$TEXT" >/etc/sprawl/sprawl.toml', {"TEXT": text})
        root.run("""
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost \
                -keyout /etc/sprawl/node.key -out /etc/sprawl/node.crt
            mkdir /var/log/sprawl
        """)
        secrets = {"MINIO_ENDPOINT": "http://127.0.0.1:9000", "SPRAWL_CLUSTER_KEY": "k" * 32}
        secrets |= {"MINIO_ACCESS_KEY": "access-key", "MINIO_SECRET_KEY": "secret-key"}
        root.run("ip address add 10.0.0.1/24 dev lo")
        node = root.start("exec sprawl --config /etc/sprawl/sprawl.toml", secrets)

        def is_live():
            assert node.poll() is None, "the node exited"
            return root.attempt("curl -fsk https://10.0.0.1:9070/health/live").returncode == 0

        wait_for("the node to be live", is_live, 60)

    def test_documented_commands_install_a_working_service(self, root):
        page = (REPOSITORY / "docs/operating/install.md").read_text()
        script = re.search(r"^tar -xzf .*?(?=^```)", page, re.MULTILINE | re.DOTALL)[0]
        root.run("mkdir /run/download; cp /mnt/dist/*.tar.gz /run/download")
        root.run(f"cd /run/download\n{script.replace('sudo ', '')}")
        unit = UNIT.replace("/usr/", "/usr/local/")
        assert root.run(f"systemd-analyze verify --man=no {unit} 2>&1") == ""
        assert root.run("stat -c '%U %a' /etc/sprawl/sprawl.env") == "root 600\n"
        # systemd creates the unit's StateDirectory.
        root.run("install -d -o sprawl -g sprawl /var/lib/sprawl")
        node = start_service(root, unit)
        root.run(SELF_TEST)
        stop_service(root, node)

    @pytest.mark.parametrize(
        "command", ["sprawl", "sprawlctl", "sprawlctl topics create", "sprawl-sim verify"]
    )
    def test_man_page_has_every_option(self, unpacked, command):
        program, *subcommands = command.split()
        page = command.replace(" ", "-")
        usage = run(unpacked / "bin" / program, *subcommands, "--help")
        options = re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)", usage, re.MULTILINE)
        source = gzip.decompress((unpacked / f"share/man/man1/{page}.1.gz").read_bytes()).decode()
        tags = "\n".join(re.findall(r"^\.TP\n(.*)", source, re.MULTILINE)).replace("\\-", "-")
        assert options
        assert "cargo" not in source
        assert re.findall(r"^(?:\\fB-\w\\fR, )?\\fB(--[\w-]+)", tags, re.MULTILINE) == options

    def test_every_subcommand_has_a_man_page(self, unpacked):
        # The completion script names each command, as in sprawlctl__subcmd__topics__subcmd__create.
        script = (unpacked / "share/bash-completion/completions/sprawlctl").read_text()
        names = re.findall(r'cmd="(sprawlctl\w*)"', script)
        commands = {re.sub(r"__(subcmd__)?", "-", name) for name in names if "_help" not in name}
        pages = {path.name.removesuffix(".1.gz") for path in unpacked.glob("share/man/man1/*")}
        usage = run(unpacked / "bin/sprawl-sim", "--help", cwd="/").partition("Options:")[0]
        names = set(re.findall(r"^  ([a-z-]+)  ", usage, re.MULTILINE)) - {"help"}
        commands |= {f"sprawl-sim-{name}" for name in names}
        assert pages == commands | {"sprawl", "sprawl-sim"}

    def test_bash_completes_both_programs(self, unpacked):
        script = """
            source sprawl; _sprawl sprawl --seed; echo "${COMPREPLY[@]}"
            source sprawlctl; COMP_WORDS=(sprawlctl diag) COMP_CWORD=1
            _sprawlctl sprawlctl diag sprawlctl; echo "${COMPREPLY[@]}"
        """
        folder = unpacked / "share/bash-completion/completions"
        output = run("bash", "-c", script.replace("source ", "source ./"), cwd=folder)
        assert output.split() == ["--seeds", "diagnose"]

    def test_fish_completes_both_programs(self, unpacked, tmp_path):
        script = """
            source sprawl.fish; source sprawlctl.fish
            complete -C 'sprawl --tls-mode opt'; complete -C 'sprawlctl diag'
        """
        folder = unpacked / "share/fish/vendor_completions.d"
        environment = {"PATH": f"{unpacked}/bin:{os.environ['PATH']}", "HOME": tmp_path}
        output = run("fish", "--no-config", "-c", script, cwd=folder, env=environment)
        assert [line.split("\t")[0] for line in output.splitlines()] == ["optional", "diagnose"]

    def test_zsh_reads_both_completions(self, unpacked):
        folder = unpacked / "share/zsh/site-functions"
        run("zsh", "-fn", folder / "_sprawlctl")
        output = run("zsh", "-fc", "_arguments() { print -l -- $@ }; . ./_sprawl", cwd=folder)
        assert re.search(r"^--tls-mode\[.*\]:value:\(required optional\)$", output, re.MULTILINE)


@pytest.mark.long
class TestDebianPackage:
    def test_data_and_configuration_survive_upgrade_and_removal(self, root):
        assert "systemctl enable --now sprawl" in root.run("dpkg -i /mnt/dist/*.deb")
        assert root.run("dpkg --verify sprawl") == ""
        assert int(root.run("id -u sprawl")) < 1000
        modes = root.run("stat -c '%U %a' /var/lib/sprawl /etc/sprawl/sprawl.env")
        assert modes == "sprawl 700\nroot 600\n"
        node = start_service(root, UNIT)
        root.run(SELF_TEST)
        root.run("sprawl-sim verify --help")
        root.run("sprawlctl publish --topic kept --payload before-the-upgrade")

        root.run("echo 'zone = \"edited\"' >>/etc/sprawl/sprawl.toml")
        root.run("""
            dpkg-deb --raw-extract /mnt/dist/*.deb /run/next
            sed -i 's/^Version: .*/&+next/' /run/next/DEBIAN/control
            dpkg-deb -Znone --build /run/next /run/next.deb
            dpkg -i /run/next.deb
        """)
        assert root.run("dpkg-query -Wf '${Version}' sprawl").endswith("+next")
        stop_service(root, node)

        root.run("dpkg --remove sprawl")
        assert not root.exists("/usr/bin/sprawl")
        assert "edited" in root.run("cat /etc/sprawl/sprawl.toml")
        assert "were kept" in root.run("dpkg --purge sprawl")
        assert not root.exists("/etc/sprawl")

        root.run("dpkg -i /run/next.deb")
        start_service(root, UNIT)
        messages = root.run("curl -fs 'http://127.0.0.1:9070/topics/kept/messages?offset=0'")
        assert "before-the-upgrade" in messages

    def test_only_removal_changes_the_state_of_the_service(self, root):
        # systemd does not run here. This systemctl records its calls, and reports an active unit.
        recorder = '#!/bin/sh\necho "$*" >>/run/calls\n'
        root.run("systemctl --version; mkdir -p /run/systemd/system; rm -f /usr/sbin/policy-rc.d")
        root.run('printf %s "$TEXT" >"$(command -v systemctl)"', {"TEXT": recorder})

        def actions():
            calls = root.run("cat /run/calls; rm /run/calls").splitlines()
            assert "daemon-reload" in calls
            verbs = r"\b(?:start|restart|stop|enable|disable)\b"
            return re.findall(verbs, "\n".join(call for call in calls if "sprawl" in call))

        root.run("dpkg -i /mnt/dist/*.deb")
        assert actions() == []
        root.run(f"mkdir -p {Path(ENABLED).parent}; ln -s {UNIT} {ENABLED}")
        assert "still runs the previous version" in root.run("dpkg -i /mnt/dist/*.deb")
        assert actions() == []
        root.run("dpkg --remove sprawl")
        assert actions() == ["stop"]
        root.run("dpkg --purge sprawl")
        assert not root.exists(ENABLED)

    def test_unit_is_valid_and_confined(self, root):
        root.run("dpkg -i /mnt/dist/*.deb")
        assert root.run(f"systemd-analyze verify --man=no {UNIT} 2>&1") == ""
        # The exposure is on a scale to 100.
        root.run(f"systemd-analyze security --offline=true --threshold=20 {UNIT}")

    def test_dependencies_name_the_c_library_and_useradd(self, packages):
        depends = run("dpkg-deb", "--field", only(packages, "*.deb"), "Depends")
        assert re.search(r"\blibc6 \(>= [\d.]+\)", depends)
        assert "passwd" in depends


@pytest.mark.long
@pytest.mark.timeout(2 * 3600)
def test_cargo_install_from_a_git_url_passes_the_self_test(tmp_path):
    binaries = os.environ.get("DEPLOY_INSTALLED")
    if not binaries:
        # Outside the checkout, and without the settings of development builds.
        ignored = ("ROCKSDB_LIB_DIR", "RUSTFLAGS", "CARGO_TARGET_DIR")
        environment = {k: v for k, v in os.environ.items() if k not in ignored}
        command = ["cargo", "install", "--locked", "--git", REPOSITORY.as_uri(), "sprawl-server"]
        if target := os.environ.get("DEPLOY_INSTALL_TARGET"):
            command += ["--target-dir", target]
        run(*command, "--root", tmp_path, cwd=tmp_path, env=environment)
        binaries = tmp_path / "bin"
    binaries = REPOSITORY / binaries
    with running_node(binaries, tmp_path) as client:
        run(*SELF_TEST.split(), cwd=tmp_path, env=client)
    assert library_folder(binaries / "sprawl") is None, "RocksDB is not compiled in"
