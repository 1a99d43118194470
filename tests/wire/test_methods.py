"""Every method that RabbitMQ supports has a class with the correct name and ids."""

import pytest
from pamqp import commands
from pamqp.base import Frame

from amqbroker.wire import methods
from amqbroker.wire.methods import decode_method, encode_method

pytestmark = pytest.mark.filterwarnings("ignore:This command is deprecated")


def test_every_pamqp_method_has_a_matching_class() -> None:
    here = {each.index: each for each in methods.ALL}
    for index, theirs in commands.INDEX_MAPPING.items():
        assert issubclass(here[index], theirs)
        name = str(theirs().name)
        assert here[index].__name__ == name.replace(".", "")
    assert len(methods.ALL) == len(here) == len(commands.INDEX_MAPPING) + 2


@pytest.mark.parametrize(
    ("frame_class", "class_id", "method_id"),
    [
        (methods.AccessRequest, 30, 10),
        (methods.AccessRequestOk, 30, 11),
        (methods.ConnectionBlocked, 10, 60),
        (methods.ConnectionUnblocked, 10, 61),
        (methods.ConnectionUpdateSecret, 10, 70),
        (methods.ConnectionUpdateSecretOk, 10, 71),
        (methods.ExchangeBind, 40, 30),
        (methods.ExchangeUnbind, 40, 40),
        (methods.ExchangeUnbindOk, 40, 51),
        (methods.BasicNack, 60, 120),
        (methods.ConfirmSelect, 85, 10),
        (methods.ConfirmSelectOk, 85, 11),
    ],
)
def test_extension_methods_have_the_correct_class_and_method_ids(
    frame_class: type[Frame], class_id: int, method_id: int
) -> None:
    assert frame_class.index == class_id << 16 | method_id


def test_channel_open_ok_has_an_empty_channel_id_as_in_rabbitmq() -> None:
    assert encode_method(1, methods.ChannelOpenOk())[7:-1] == b"\x00\x14\x00\x0b\x00\x00\x00\x00"


def test_access_request_and_its_reply_have_the_correct_encoding() -> None:
    octets = encode_method(1, methods.AccessRequest(realm="/data", exclusive=True, passive=False))
    assert octets[7:-1] == b"\x00\x1e\x00\x0a\x05/data\x1d"
    read = decode_method(octets[7:-1])
    assert isinstance(read, methods.AccessRequest)
    assert (read.realm, read.exclusive, read.passive, read.read) == ("/data", True, False, True)
    answer = encode_method(1, methods.AccessRequestOk(1))
    assert answer[7:-1] == b"\x00\x1e\x00\x0b\x00\x01"


def test_method_names_follow_the_specification() -> None:
    for each in methods.ALL:
        name = methods.method_name(each.index >> 16, each.index & 0xFFFF)
        assert str(each.__doc__).startswith(f"{name} (class ")
    assert methods.method_name(0, 0) == ""
