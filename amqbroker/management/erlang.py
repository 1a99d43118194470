"""Formats JSON values as Erlang terms, as RabbitMQ does in its error messages."""

from amqbroker.exchanges.terms import term


def json_term(value: object) -> str:
    """Format a decoded JSON value like Erlang's `~tp`."""
    if value is None:
        return "null"
    if isinstance(value, dict):
        pairs = [f"{term(str(key))} => {json_term(item)}" for key, item in value.items()]
        return f"#{{{','.join(pairs)}}}"
    if isinstance(value, list):
        return f"[{','.join(json_term(item) for item in value)}]"
    return term(value)


def pairs_term(pairs: dict[str, object]) -> str:
    """Format a JSON object as an Erlang list of pairs."""
    shown = [f"{{{term(key)},{json_term(value)}}}" for key, value in pairs.items()]
    return f"[{','.join(shown)}]"
