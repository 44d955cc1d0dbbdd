"""Finds the tests of franz-go and librdkafka that use a broker, and reads their results."""

import re
from dataclasses import dataclass, field

# Each case of these tests runs alone, because a test ends at its first failure.
SPLIT = r"0081|0103|share_consumer"
KGO_VARIABLES = {
    "KGO_TEST_RF": "1",
    "KGO_TEST_RECORDS": "2000",
    "KGO_TEST_MAX_TOPIC_PARTS": "7",
}


@dataclass
class Case:
    name: str
    command: list
    variables: dict = field(default_factory=dict)

    @property
    def suite(self):
        return self.name.partition(".")[0]

    def outcome(self, status, log):
        if status != 0:
            return "fail"
        if self.name.startswith("kgo."):
            passed = r"(?m)^--- PASS"
        elif subtest := self.variables.get("SUBTESTS"):
            # Some subtests report only their start.
            passed = rf"\[ {subtest}.*PASS|(?s:\A(?!.*: SKIP\b).*\[ {subtest})"
        else:
            passed = r" \d{4}_\w+ *\| +PASSED"
        return "pass" if re.search(passed, log) else "skip"


def kgo_cases(folder):
    for file in sorted(folder.glob("*_test.go")):
        for name, body in re.findall(r"(?ms)^func (Test\w+)(.*?)^}", file.read_text()):
            if re.search(r"newTestClient|tmpTopic|getSeedBrokers|adm\(\)", body):
                command = [
                    folder / "kgo.test",
                    "-test.v",
                    "-test.parallel=4",
                    f"-test.run=^{name}$",
                ]
                yield Case(f"kgo.{name}", command, KGO_VARIABLES)


def librdkafka_cases(folder):
    sources = folder / "source/tests"
    table = re.findall(
        r"\b_TEST\(\s*(\d{4})(\w+),([^,)]*)", (sources / "test.c").read_text()
    )
    numbers = {
        n
        for n, name, flags in table
        if not re.search("LOCAL|MANUAL|_mock", name + flags)
    }
    for number in sorted(numbers):
        file = next(sources.glob(f"{number}*.c*"))
        source = file.read_text()
        command = [folder / "tests/test-runner", "-L"]
        if "share_consumer" in file.name:
            suites = ["share"]  # Quick mode would skip nearly all of these.
        else:
            command.append("-Q")
            suites = (
                ["classic", "consumer"]
                if re.search(r"subscribe\(", source)
                else ["classic"]
            )
        for suite in suites:
            variables = {"TESTS": number, "TEST_KAFKA_VERSION": "4.2.1"}
            if suite == "consumer":
                variables["TEST_CONSUMER_GROUP_PROTOCOL"] = suite
            if re.search(SPLIT, file.name):
                for name in _subtests(source):
                    only = {"SUBTESTS": f"{name}:"}
                    yield Case(f"{suite}.{number}.{name}", command, variables | only)
            else:
                yield Case(f"{suite}.{number}", command, variables)


def _subtests(source):
    """Returns the functions that start a subtest, except those of the tests without a broker."""
    functions = re.findall(r"(?ms)^(?:\w[\w *]*[ *])?(\w+)\([^;{]*\{(.*?)^}", source)
    local = "".join(
        body for name, body in functions if re.fullmatch(r"main_\w+_local", name)
    )
    return [
        name
        for name, body in functions
        if "SUB_TEST" in body and f" {name}(" not in local
    ]
