"""Commands on the control socket of a broker process."""

from base64 import b64encode

from amqbroker.console.client import ControlClient, Response
from tests.support.polling import WAIT_S
from tests.support.process import BrokerProcess


def ask(process: BrokerProcess, command: str, **arguments: object) -> Response:
    """Run a command, and return the response."""
    with ControlClient(process.data_dir, WAIT_S) as client:
        return client.ask(command, arguments)


def rows(process: BrokerProcess, command: str, **arguments: object) -> list[list[object]]:
    """Run a listing command, and return its rows."""
    found: list[list[object]] = []
    with ControlClient(process.data_dir, WAIT_S) as client:
        answer = client.ask(command, arguments, found.extend)
    assert answer["result"]["rows"] == len(found)
    return found


def error_of(answer: Response) -> tuple[object, object]:
    """Return the code and the text of an error response."""
    error = answer["error"]
    assert isinstance(error, dict)
    return error["code"], error["text"]


def publish(process: BrokerProcess, key: str, body: bytes, **more: object) -> Response:
    """Publish to the default exchange."""
    encoded = b64encode(body).decode()
    arguments = {"vhost": "/", "exchange": "", "routing_key": key, "body_base64": encoded}
    return ask(process, "publish", **arguments, **more)
