"""Every kind of finding has a text, and a row in the runbook."""

from pathlib import Path

from amqbroker.core import client_problems
from amqbroker.management.findings import kinds
from amqbroker.management.findings.summary import merge_client_rows, summarize
from amqbroker.management.findings.wording import CLIENT_NOUNS, TEMPLATES
from amqbroker.queues.statistics import reasons


def row(kind, **fields):
    """Return a row without the columns that `extended` adds."""
    return dict(zip(kinds.COLUMNS, (kind, "", "n", 2, *kinds.NO_DETAILS), strict=True)) | fields


def test_every_kind_is_worded_and_documented():
    constants = [
        v for each in (kinds, client_problems) for k, v in vars(each).items() if k.isupper()
    ]
    declared = {each for each in constants if isinstance(each, str) and each.isidentifier()}
    declared |= {each.name for each in reasons.ALL if each not in reasons.WITHOUT_FINDING}
    assert declared - {*kinds.SEVERITIES, kinds.DEAD_LETTERS, kinds.OVERTAKEN} == set(TEMPLATES)
    runbook = (Path(__file__).parents[3] / "docs/reference/FINDINGS.md").read_text(encoding="utf-8")
    table = runbook.partition("## Kinds of findings")[2]
    for kind in set(TEMPLATES) - {kinds.PAUSED_VARIANT}:
        (found,), _ = summarize([row(kind)])
        assert found["advice"] or kind in CLIENT_NOUNS
        assert f"`{kind}`" in table


def test_an_unknown_kind_and_a_clients_text_are_shown_as_they_are():
    (found,), _ = summarize([row("novel", reason="[{name}] | \\1")])
    assert found["summary"] == "'n' has the problem novel: [{name}] | \\1"


def test_the_latest_client_does_not_depend_on_when_the_nodes_were_asked():
    early = row("returned", connection="early", latest_ms=1, oldest_message_s=0.1)
    late = row("returned", connection="late", latest_ms=2, oldest_message_s=0.3)
    assert [each["connection"] for each in merge_client_rows([early, late])] == ["late"]
