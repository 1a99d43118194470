"""Variants of `pytest.mark.parametrize` that run only the first cases often."""

from functools import partial

import pytest


def _parametrize(marker, count, names, cases, **options):
    cases = list(cases)
    is_single = isinstance(names, str) and "," not in names
    for index, case in enumerate(cases[count:], count):
        if not hasattr(case, "marks"):
            case = pytest.param(case) if is_single else pytest.param(*case)
        cases[index] = pytest.param(*case.values, marks=[*case.marks, marker], id=case.id)
    return pytest.mark.parametrize(names, cases, **options)


# `@long_after(2, "seed", range(10))` marks all cases but the first two as `long`.
long_after = partial(_parametrize, pytest.mark.long)
nightly_after = partial(_parametrize, pytest.mark.nightly)
