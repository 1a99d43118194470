"""The soak test tells a leak from growth that levels off."""

import math

import pytest

from interop.failures.soak.growth import Usage, unbounded_growth


def run_of(minutes, *, memory=lambda _: 80, descriptors=lambda _: 50, disk=lambda _: 20, pid=None):
    """Return one sample per minute. Each argument is a function of the minute."""
    return [
        Usage(60 * at, pid(at) if pid else 1, memory(at), descriptors(at), disk(at))
        for at in range(minutes)
    ]


@pytest.mark.parametrize(
    ("resource", "rate", "title"),
    [("memory", 0.2, "memory"), ("descriptors", 2, "file descriptors"), ("disk", 1, "disk use")],
)
def test_linear_growth_is_reported(resource, rate, title):
    [problem] = unbounded_growth(run_of(60, **{resource: lambda minute: 50 + rate * minute}))
    assert problem.startswith(title)


def test_a_cache_that_fills_is_not_reported():
    samples = run_of(60, memory=lambda minute: 200 - 120 * math.exp(-minute / 12))
    assert list(unbounded_growth(samples)) == []


@pytest.mark.parametrize(("last", "count"), [(81, 0), (83, 1)])
def test_growth_after_a_dip_is_measured_from_the_earlier_peak(last, count):
    samples = run_of(60, memory=lambda minute: (78, 80, 75, last)[minute // 15])
    assert len(list(unbounded_growth(samples))) == count


def test_the_sawtooth_of_compaction_is_not_reported():
    assert list(unbounded_growth(run_of(60, disk=lambda minute: 20 + 3 * (minute % 4)))) == []


def test_a_late_restart_does_not_hide_a_leak():
    samples = run_of(60, memory=lambda minute: 80 + minute % 45, pid=lambda minute: minute // 45)
    [problem] = unbounded_growth(samples)
    assert problem.startswith("memory")


def test_restarts_do_not_hide_disk_growth():
    samples = run_of(60, disk=lambda minute: minute, pid=lambda minute: minute // 3)
    [problem] = unbounded_growth(samples)
    assert problem.startswith("disk use")


@pytest.mark.parametrize(("rate", "count"), [(5, 0), (50, 1)])
def test_a_short_run_reports_only_steep_growth(rate, count):
    samples = run_of(4, memory=lambda minute: 80 + rate * minute)
    assert len(list(unbounded_growth(samples))) == count
