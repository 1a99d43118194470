"""The control socket's address for data directories with short and long paths."""

import socket
from pathlib import Path

from amqbroker.commands.address import socket_address


def test_a_short_socket_path_is_used_directly(tmp_path: Path) -> None:
    with socket_address(Path("/srv/a")) as address:
        assert address == "/srv/a/control.sock"


def test_a_long_socket_path_is_shortened_to_fit_the_address_limit(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    with socket.socket(socket.AF_UNIX) as listening, socket_address(folder) as address:
        assert len(address) < 107
        listening.bind(address)
    assert [file.name for file in folder.iterdir()] == ["control.sock"]
