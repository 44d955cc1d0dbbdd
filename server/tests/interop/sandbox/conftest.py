"""Gives each test the binaries outside the checkout, and checks that it leaves nothing behind."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import BINARIES, SETTING_PREFIXES, wait_for
from sandboxes import User


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("bin")
    for name in ("sprawl", "sprawlctl"):
        shutil.copy(BINARIES / name, folder)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def user(installed: Path, tmp_path: Path) -> Iterator[User]:
    temporary = tmp_path / "temporary files"
    temporary.mkdir()
    environment = {k: v for k, v in os.environ.items() if not k.startswith(SETTING_PREFIXES)}
    environment |= {"PATH": f"{installed}:{os.environ['PATH']}", "TMPDIR": str(temporary)}
    user = User(tmp_path, environment)
    yield user
    user.stop_all()
    wait_for("the sandbox to leave nothing behind", lambda: not user.leftovers())
