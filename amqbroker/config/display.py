"""Conversion of a configuration to plain values for display, with secrets redacted."""

import re

import msgspec

from amqbroker.config.model import Amount, Config, Listener
from amqbroker.text.redaction import HIDDEN, without_secrets


def redacted_settings(config: Config) -> dict[str, object]:
    """Return all settings in the layout of the configuration file, with secrets redacted."""
    tree = msgspec.to_builtins(config)
    assert isinstance(tree, dict), tree
    for name in ("listeners", "tls_listeners"):
        tree[name] = [_display_listener(listener) for listener in getattr(config, name)]
    for name in ("listeners", "tls_listeners", "metrics_listeners"):
        tree["management"][name] = [str(each) for each in getattr(config.management, name)]
    tree["cluster"]["bind"] = str(config.cluster.bind)
    tree["cluster"]["zookeeper"]["hosts"] = [str(host) for host in config.cluster.zookeeper.hosts]
    tree["memory"]["high_watermark"] = _display_amount(config.memory.high_watermark)
    tree["disk"]["free_limit"] = _display_amount(config.disk.free_limit)
    # A command often includes the credentials of a key service.
    for name in ("keys", "key_command"):
        tree["encryption"][name] = tree["encryption"][name] and HIDDEN
    # The query of a service's URL may hold an API key.
    for name in ("user_path", "vhost_path", "resource_path", "topic_path"):
        url, _, query = tree["auth"]["http"][name].partition("?")
        if query:
            tree["auth"]["http"][name] = f"{url}?{HIDDEN}"
    # Even the user name of a proxy may be an access token.
    tree["auth"]["oauth"]["proxy"] = re.sub(r"(?s)//.*@", f"//{HIDDEN}@", config.auth.oauth.proxy)
    redacted = without_secrets(tree)
    assert isinstance(redacted, dict)
    return redacted


def _display_listener(listener: Listener) -> object:
    options = {"mechanisms": listener.mechanisms, "proxy_protocol": listener.proxy_protocol}
    given = {key: list(values) for key, values in options.items() if values}
    return {"address": str(listener), **given} if given else str(listener)


def _display_amount(amount: Amount) -> int | float:
    return amount.bytes if amount.share is None else amount.share
