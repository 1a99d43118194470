"""An application's view of a run: its virtual host, the phases, and its observations."""

import copy
import itertools
import time
from contextlib import ExitStack, suppress

from amqbroker.management.findings.wording import CLIENT_NOUNS
from interop.previous_release.comparison import Observation
from interop.previous_release.deployment import FIRST, TIMEOUT_S
from interop.previous_release.phases import Phase
from tests.support.polling import FailedError, wait_until

PATIENCE_ROUNDS = 60
STEADY_ROUNDS = 6
POLL_S = 0.25
TRAFFIC_INTERVAL_S = 1
# These findings depend on the speed of the machine.
_TIMED_FINDINGS = ("idle", "growing", "slow", "too_few_replicas")


class Tenant:
    def __init__(self, name, deployment, schedule, directory):
        self.name = self.vhost = name
        self.deployment = deployment
        self.schedule = schedule
        self.directory = directory
        self.observations = {}
        #: Closed connections, cancelled consumers and nacks that no fault explains.
        self.interruptions = set()
        #: The kinds of client problems that the application causes on purpose.
        self.own_mistakes = set()
        #: Closed once the application has returned, and the findings have been read.
        self.resources = ExitStack()

    def create_vhost(self):
        self.deployment.api("PUT", f"vhosts/{self.vhost}", {})
        rights = dict.fromkeys(("configure", "write", "read"), ".*")
        self.deployment.api("PUT", f"permissions/{self.vhost}/guest", rights)
        if self.deployment.is_cluster:
            self.set_policy({})

    def neighbour(self):
        """Return a tenant with another virtual host, whose observations count as this one's."""
        other = copy.copy(self)
        other.vhost = f"{self.vhost}_neighbour"
        other.create_vhost()
        return other

    def set_policy(self, definition, queue=None):
        """Set the policy of one queue, or of all others. In a cluster, it also mirrors them."""
        mirroring = {"ha-mode": "all"} if self.deployment.is_cluster else {}
        policy = {
            "pattern": f"^{queue}$" if queue else ".*",
            "priority": 1 if queue else 0,
            "apply-to": "queues",
            "definition": mirroring | definition,
        }
        self.deployment.api("PUT", f"policies/{self.vhost}/{queue or 'all'}", policy)

    def uri(self, node=FIRST):
        broker = self.deployment.node(node)
        scheme, port = (
            ("amqps", broker.tls_port) if self.deployment.uses_tls else ("amqp", broker.port)
        )
        return f"{scheme}://guest:guest@{broker.host}:{port}/{self.vhost}"

    def alerts(self, firing=None):
        """Return the virtual host's alerts, by default the current ones."""
        firing = self.deployment.alerts() if firing is None else firing
        return sorted(alert for vhost, alert in firing if vhost == self.vhost)

    def findings(self, report=None):
        """Return the virtual host's warnings and critical findings, by default the current ones."""
        report = report or self.deployment.api("GET", "attention")
        return sorted(
            f"{each['kind']} {each['name']}"
            for each in report["findings"]
            if each["vhost"] == self.vhost
            and each["severity"] != "info"
            and each["kind"] not in _TIMED_FINDINGS
        )

    def client_problems(self, report):
        """Return the mistakes of which the broker accuses the application, and refused logins."""
        return sorted(
            f"{each['kind']} {each['name']}: {each['reason']}"
            for each in report["findings"]
            if each["vhost"] in (self.vhost, "")
            and each["kind"] in CLIENT_NOUNS.keys() - self.own_mistakes
        )

    # Observations.

    def check(self, name, value, correct):
        """Record an outcome that has one correct value, whatever the previous release does."""
        self.observations[name] = Observation(value, value == correct)

    def note(self, name, value, tolerance=None):
        """Record an outcome that must equal the previous release's, unless it is also checked."""
        self.observations.setdefault(name, Observation(value, tolerance=tolerance))

    # Waiting.

    def await_phase(self, phase):
        self.schedule.advance(self.name, phase)

    def last_phase(self, persistent):
        """Return the last phase for which messages are certain to last."""
        return Phase.END if persistent or self.deployment.is_cluster else Phase.BEFORE_RESTART

    def traffic(self, last_phase=Phase.END):
        """Yield message ids at a steady rate until the last phase, and one more in it."""
        for number in itertools.count():
            is_last = self.schedule.advance(self.name, last_phase, TRAFFIC_INTERVAL_S)
            yield str(number)
            if is_last:
                return

    def require(self, condition, description):
        """Wait for a condition without which the application cannot continue."""
        wait_until(condition, description, TIMEOUT_S, POLL_S)

    def eventually(self, condition):
        """Wait for a condition that every release meets, and return whether it holds."""
        with suppress(FailedError):
            self.require(condition, "")
        return bool(condition())

    def steady(self, measure):
        """Return a figure once it has stayed the same for several replies from every node."""
        values = []

        def is_steady():
            values.append(measure())
            return values[-STEADY_ROUNDS:] == values[-1:] * STEADY_ROUNDS

        self.soon(is_steady)
        return values[-1]

    def soon(self, condition):
        """Wait for a condition that a release may never meet, and return whether it holds.

        The limit is a number of replies from every node, so it grows on a busy machine.
        """
        for _ in range(PATIENCE_ROUNDS):
            if condition():
                return True
            self.deployment.ask_all("health")
            time.sleep(POLL_S)
        return False
