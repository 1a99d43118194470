"""Pytest markers for the conformance tests.
- `not_yet` names a missing feature. The test must fail, so the marker has to be removed once it
  passes.
- `differs_on_reference` skips a test on the reference RabbitMQ release only.
"""

import pytest


def not_yet(what: str) -> pytest.MarkDecorator:
    """Expect a test to fail, except on RabbitMQ, because this feature is missing."""
    return pytest.mark.not_yet(what)


def differs_on_reference(why: str) -> pytest.MarkDecorator:
    """Skip a test when the suite runs against RabbitMQ."""
    return pytest.mark.differs_on_reference(why)
