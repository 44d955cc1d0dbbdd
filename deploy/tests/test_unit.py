"""The restart policy of the systemd unit. test_packages.py has systemd verify the file."""

import configparser

from nodes import ROOT


def test_restarts_outlast_an_outage_of_ten_minutes_and_then_end():
    unit = configparser.ConfigParser(strict=False)
    unit.read(ROOT / "deploy/package/sprawl.service")
    seconds = (unit.getint("Unit", "StartLimitBurst") - 1) * unit.getint("Service", "RestartSec")
    assert 600 <= seconds < unit.getint("Unit", "StartLimitIntervalSec")


def test_permanent_failures_are_not_restarted():
    unit = configparser.ConfigParser(strict=False)
    unit.read(ROOT / "deploy/package/sprawl.service")
    assert "--detailed-exit-codes" in unit.get("Service", "ExecStart").split()
    assert unit.getint("Service", "RestartPreventExitStatus") == 78
