"""Adding and removing internal users closes the right connections."""

from amqbroker.management.access.users import add_user, delete_user
from tests.support.auth.token_node import TokenNode, log_in


def test_adding_an_internal_user_disconnects_an_external_user_of_that_name():
    node = TokenNode()
    namesake, other = (log_in(node, node.issuer.token(sub=name)) for name in ("new", "other"))
    add_user(node.node.broker, "new", None)
    namesake.expect_connection_close(320)
    delete_user(node.node.broker, "new")
    log_in(node, node.issuer.token(sub="new")).open_channel()
    other.open_channel()
