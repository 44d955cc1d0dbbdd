"""The pages that come from the help of `sprawl` and `sprawlctl`."""

import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from limits_page import fill
from pages import code, heading_link, prose, read_notes, reject_unused, sentences, table


@dataclass
class Entry:
    """An option, an argument or a subcommand."""

    name: str
    text: str

    def row(self, note: str = "") -> list[str]:
        tag = r"\[(default|env): (.*?)\](?= |$)"
        text = " ".join(self.text.split())
        tags = dict(re.findall(tag, text))
        description = sentences(prose(re.sub(tag, "", text)), note)
        default = prose(tags.get("default", ""))
        return [code(self.name), code(tags.get("env", "")), default, description]


@dataclass
class Help:
    about: str
    usage: str
    # Both are grouped by their heading in the help.
    options: dict[str, list[Entry]]
    commands: dict[str, list[Entry]]

    def option_rows(self) -> list[list[str]]:
        return [entry.row() for entries in self.options.values() for entry in entries]

    def command_names(self) -> list[str]:
        return [entry.name for entries in self.commands.values() for entry in entries]


HEADER = ["Option", "Variable", "Default", "Description"]


def configuration(binaries: Path) -> list[str]:
    notes = read_notes("configuration")
    blocks = ["# Configuration", notes["introduction"]]
    for heading, entries in read_help(binaries / "sprawl", "").options.items():
        rows = []
        for entry in entries:
            flag = re.findall(r"--([\w-]+)", entry.name)[0]
            rows.append(entry.row(fill(notes["options"].pop(flag, ""))))
        blocks += [f"## {heading}", notes["sections"].pop(heading, ""), table(HEADER, rows)]
    reject_unused("configuration", [*notes["sections"], *notes["options"]])
    return blocks


def sprawlctl(binaries: Path) -> list[str]:
    notes = read_notes("sprawlctl")
    commands = read_commands(binaries / "sprawlctl")
    root = commands.pop("")
    common = root.option_rows()
    blocks = ["# sprawlctl", notes["introduction"]]
    for heading, entries in root.commands.items():
        rows = [[heading_link(entry.name), prose(entry.text)] for entry in entries]
        blocks.append(table([heading, "Description"], rows))
    blocks += ["## Common options", table(HEADER, common)]
    for name, command in sorted(commands.items()):
        blocks += [
            f"### {name}" if " " in name else f"## {name}",
            sentences(prose(command.about)),
            f"```text\n{command.usage}\n```",
            table(HEADER, [row for row in command.option_rows() if row not in common]),
            notes["commands"].pop(name, ""),
        ]
    reject_unused("sprawlctl", notes["commands"])
    return blocks


def read_commands(program: Path) -> dict[str, Help]:
    """Reads the help of every command, with keys such as `topics create`."""
    commands: dict[str, Help] = {}
    level = [""]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        while level:
            commands.update(zip(level, pool.map(lambda name: read_help(program, name), level)))
            level = [
                f"{parent} {child}".strip()
                for parent in level
                for child in commands[parent].command_names()
            ]
    return commands


def read_help(program: Path, command: str) -> Help:
    # Without a terminal and the caller's variables, the help is the same everywhere.
    text = subprocess.run(
        [program, *command.split(), "--help"],
        env={"COLUMNS": "10000"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=True,
        text=True,
    ).stdout
    about, rest = text.split("Usage: ", 1)
    usage, rest = rest.split("\n\n", 1)
    about = sentences(*about.strip().split("\n\n"))
    parsed = Help(about, re.sub(r"\n +", "\n", usage), {}, {})
    for heading, body in re.findall(r"^(\S.*):\n((?: .*\n|\n)+)", rest, re.MULTILINE):
        group = parsed.commands if heading.lower().endswith("commands") else parsed.options
        group[heading] = parse_entries(body)
    return parsed


def parse_entries(section: str) -> list[Entry]:
    entries = []
    # Names are indented by up to six spaces, and descriptions by more.
    for item in re.split(r"^ {2,6}(?=\S)", section, flags=re.MULTILINE)[1:]:
        name, text = re.split(r"\n| {2}", item, maxsplit=1)
        text = re.sub(r"\.?\s+Possible values:", ". Possible values:", text)
        text = re.sub(r"\n +- ([\w-]+): +(.*)", r" `\1`: \2.", text)
        if name not in ("help", "-h, --help"):
            entries.append(Entry(name, text))
    return entries
