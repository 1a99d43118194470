"""A file without end, or with too much nesting, is refused wherever a user can name one."""

import pytest
from click.testing import CliRunner

from amqbroker import cli
from amqbroker.small_files import FILE_BYTES_MAX, read_small_file

DEEP = '{"a": ' + "[" * 100 + "]" * 100 + "}"


def test_a_file_may_have_exactly_the_largest_size(tmp_path):
    (file := tmp_path / "file").write_bytes(bytes(FILE_BYTES_MAX))
    assert len(read_small_file(file)) == FILE_BYTES_MAX
    with pytest.raises(OSError, match="larger than 4 MiB"):
        read_small_file("/dev/zero")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["check-config", "/dev/zero"], "larger than 4 MiB"),
        (["check-config", "deep.yaml"], "nested deeper than 100"),
        (["check-config", "tls.yaml"], "larger than 4 MiB"),
        (["ctl", "--remote", "/dev/zero", "list_queues"], "larger than 4 MiB"),
        (["ctl", "--remote", "deep.yaml", "list_queues"], "nested deeper than 100"),
        (["ctl", "set_policy", "p", ".", DEEP], "nested deeper than 100"),
        (["ctl", "add_user", "ann"], "longer than 65,536 bytes"),
    ],
)
def test_oversized_input_is_refused(words, text, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "deep.yaml").write_text(DEEP)
    (tmp_path / "tls.yaml").write_text(
        "tls_listeners: [127.0.0.1:5671]\ntls: {certificate: /dev/zero}"
    )
    result = CliRunner().invoke(cli.main, words, input="x" * 100_000)
    assert (result.exit_code, text in result.output) == (64 if words[0] == "ctl" else 2, True), (
        result.output
    )
