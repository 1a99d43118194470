"""The options of a run."""

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of `amqbroker ctl migrate` that control a run."""

    vhost: str
    force: bool
    follow: bool
    clients_stopped: bool
    rollback: bool
    move_links: bool
    accept_losses: bool
    parallel: int
    settle_s: float
    give_up_s: float
