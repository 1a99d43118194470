"""Simulated packet loss: one direction of a peer connection stalls, then catches up at once.

Other connections keep working, so newer information can overtake older through a third node.
"""

from tests.sim.parts import Part


class SlowLinks(Part):
    """Stalls peer connections for up to a second without closing them."""

    def faults(self):
        return {self.stall_link: 30}

    def stall_link(self, cluster, node):
        cluster.stall_link()
