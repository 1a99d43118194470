"""Scrapes a node's metrics, and evaluates config/alerts.yaml on them with promtool."""

import json
import re
import shutil
import subprocess
import urllib.request
from pathlib import Path

import pytest

from tests.support.polling import WAIT_S

RULES = Path(__file__).parents[3] / "config" / "alerts.yaml"
# These depend on the machine.
IGNORED = "DiskFull|FewFilesLeft"
needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="needs promtool")


def scrape(url):
    """Return the findings, and the samples with no label but `status`, `reason` or `setting`."""
    with urllib.request.urlopen(f"{url}/metrics", timeout=WAIT_S) as answer:
        text = answer.read().decode()
    name = r'rabbitmq_\w+(?:\{(?:status|reason|setting)="[\w.]+"\})?|rabbitmq_finding_\w+\{.*\}'
    return dict(re.findall(rf"^({name}) (\S+)$", text, re.M))


def assert_firing(folder, samples, *alerts, earlier=None):
    """Assert that exactly these alerts fire after 20 minutes of these samples.

    If `earlier` is given, it holds the samples of the first ten minutes.
    """
    first = earlier or samples
    series = [
        {"series": name, "values": f"{first.get(name, 0)}x10 {value}x9"}
        for name, value in samples.items()
    ]
    check = {
        "expr": f'count by (alertname) (ALERTS{{alertstate="firing", alertname!~"{IGNORED}"}})',
        "eval_time": "20m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    file = folder / "test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    command = ["promtool", "test", "rules", str(file)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def metrics(url):
    with urllib.request.urlopen(url, timeout=WAIT_S) as response:
        return response.read().decode().splitlines()
