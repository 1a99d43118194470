"""The flags that say how a queue admits one message.

They are passed along with the message, because enqueueing can enqueue other messages, such as
traces. Nodes send them in the flags of PUBLISH (cluster/clients/outgoing.py), which fixes their
values.
"""

from __future__ import annotations

from typing import Final

# The queue may have received the message before.
RESENT: Final = 2
# The queue's leader must accept the message regardless of its limits, because the message has no
# publisher that could be told of a refusal. Used for dead letters and delayed messages.
IGNORE_LIMITS: Final = 8
# The length limits were already checked for the transaction that contains the message.
CAPACITY_CHECKED: Final = 64
# A link publishes the message. It keeps a refused message, and later ones must not overtake that.
FROM_LINK: Final = 128
# The publisher holds the message with the same id, so this one is not a duplicate
# (sessions/publish/republished_jobs.py). Only the queue's leader sets this flag, so it is never
# sent.
SUCCESSOR: Final = 256
