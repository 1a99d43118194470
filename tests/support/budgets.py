"""How many items of each kind one turn handles with the default budget."""

from amqbroker.core.definitions.policy_changes import QUEUE_UPDATE_COST
from amqbroker.core.topology.deletion_jobs import CANCEL_COST
from amqbroker.core.vhost import UNBIND_COST
from amqbroker.queues.discard import DEAD_LETTER_COST
from amqbroker.runtime.scheduler import WORK_PER_TURN, Budget
from amqbroker.sessions.client import CLOSE_COST
from amqbroker.sessions.flow.blocking import NOTICE_COST
from amqbroker.sessions.teardown import LEFT_QUEUE_COST
from amqbroker.transfer.relay.engine import LINK_COST

_share = Budget().share

SHARE = _share()
CANCELS_PER_TURN = _share(CANCEL_COST)
# For connections with one channel each.
CLOSES_PER_TURN = WORK_PER_TURN // (1 + 2 * CLOSE_COST) + 1
DEAD_LETTERS_PER_TURN = WORK_PER_TURN // DEAD_LETTER_COST
LINKS_PER_TURN = _share(LINK_COST)
NOTICES_PER_TURN = _share(NOTICE_COST)
QUEUES_PER_TURN = _share(QUEUE_UPDATE_COST)
QUEUES_UPDATED_AT_ONCE = _share(LEFT_QUEUE_COST)
UNBINDS_PER_TURN = _share(UNBIND_COST)
