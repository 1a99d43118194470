"""Finds the alerts that name a queue or an exchange, and that fire without a delay."""

import re
from functools import cache

import yaml


def firing_alerts(rules, metrics):
    """Return `(virtual host, "alert object")` for the series of findings that the rules select.

    Thresholds are ignored, because they only end an alert later than a run lasts.
    """
    found = set()
    for alert, metric, kinds in _selectors(rules):
        for text in re.findall(rf"^{metric}\{{(.*)\}}", metrics, re.MULTILINE):
            labels = dict(re.findall(r'(\w+)="(.*?)"', text))
            if re.fullmatch(kinds, labels["kind"]):
                name = labels.get("queue") or labels.get("exchange")
                found.add((labels.get("vhost"), f"{alert} {name}"))
    return found


@cache
def _selectors(rules):
    return {
        (rule["alert"], *selector)
        for group in yaml.safe_load(rules)["groups"]
        for rule in group["rules"]
        if "for" not in rule
        for selector in re.findall(r'(rabbitmq_finding_\w+)\{kind=~?"(.*?)"', rule["expr"])
    }
