"""The output formats of RabbitMQ's tools."""

import pytest

from amqbroker.cli.rabbitmq.output import FORMATS, Rows, rows_text

ARGUMENTS = {"x-max-length": 10, "tags": ["a", 1.5], "nested": {"é": True}}
ROWS = Rows(["name", "arguments", "tags", "limits"], [["q", ARGUMENTS, ["a", "b"], {"max": -1}]])


@pytest.mark.parametrize(
    ("form", "text"),
    [
        (
            "table",
            "name\targuments\ttags\tlimits\n"
            'q\t[{"x-max-length",10},{"tags",["a",1.5]},{"nested",[{"é",true}]}]\t[a, b]\t'
            '{"max":-1}',
        ),
        (
            "json",
            '[\n{"name":"q","arguments":[["x-max-length","signedint",10],'
            '["tags","array",[["longstr","a"],["double",1.5]]],'
            '["nested","table",[["é","bool",true]]]],"tags":["a","b"],"limits":"{\\"max\\":-1}"}\n]',
        ),
        (
            "csv",
            '"name","arguments","tags","limits"\n'
            '"q","[{""x-max-length"",10},{""tags"",[""a"",1.5]},{""nested"",[{""é"",true}]}]",'
            '"[a, b]","{""max"":-1}"',
        ),
        (
            "erlang",
            '[[{name,<<"q">>},{arguments,#{<<"x-max-length">> => 10,<<"tags">> => [<<"a">>,1.5],'
            '<<"nested">> => #{<<"é"/utf8>> => true}}},{tags,[<<"a">>,<<"b">>]},'
            '{limits,#{<<"max">> => -1}}]]',
        ),
    ],
)
def test_a_row_is_formatted_as_in_rabbitmq(form: str, text: str) -> None:
    assert rows_text(ROWS, form, has_headers=True) == text


def test_an_empty_listing_is_formatted_as_in_rabbitmq() -> None:
    for form in FORMATS:
        once = rows_text(Rows(["name"], []), form, has_headers=True)
        streamed = rows_text(Rows(["name"], [], streamed=True), form, has_headers=True)
        assert (once, streamed) == (("[]", "[\n]") if form == "json" else ("", None))


def test_pretty_table_uses_the_layout_of_ctl() -> None:
    text = rows_text(Rows(["name", "n"], [["q", 1]]), "pretty_table", has_headers=True)
    assert text == "name    n\n------  ---\nq       1"
