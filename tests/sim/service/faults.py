"""A random schedule of faults and repairs.

Each seed uses only a few kinds of fault, so that their rare combinations occur often.
"""

from tests.support.cluster.slow_disk import restore_speed, slow_down

# The pauses between faults lie around the delays of a bypass, an election and a removal.
GAPS_S = (0.0, 0.1, 0.5, 2.2, 5.0, 5.0, 9.0)


class Faults:
    def __init__(self, cluster, random, applications, alarm_random):
        self._alarm_random = alarm_random
        self._cluster, self._random, self._applications = cluster, random, applications
        # The nodes that an operator has removed from the cluster.
        self.forgotten = set()
        silences = (self.pause, self.slow_disk, self.lose_zookeeper) * 2 + (self.cut, self.isolate)
        ends = (self.kill, self.lose_machine, self.stop, self.restart, *[self.cut_power] * 3)
        self._silences = random.sample(silences, random.choice((1, 1, 3)))
        self._ends = random.sample(ends, random.choice((1, 1, 2)))

    def strike(self):
        """Inject up to three faults, which overlap and usually strike different nodes."""
        cluster, random = self._cluster, self._random
        silence, end, struck = self._silences, self._ends, []
        stages = ([silence], *[[silence, end]] * 3, [end, end], [silence, silence, end])
        for faults in random.choice(stages):
            spared = [each for each in cluster.up() if each not in struck]
            nodes = random.choice((spared, spared, spared, cluster.up()))
            if not nodes:
                break
            node = random.choice(nodes + [each for each in nodes if each is cluster.controller()])
            struck.append(node)
            # The fault finds requests at any point of their way through the cluster.
            self._applications.send_requests()
            for _ in range(random.randrange(6)):
                cluster.turn()
            fault = random.choice(faults)
            cluster.note(f"{fault.__name__} {node.name}")
            fault(node)
            cluster.wait(random.choice(GAPS_S))
        if random.random() < 0.3:
            self.end_silences()

    def kill(self, node):
        self._applications.on_crash(node)
        self._cluster.hung.discard(node.name)
        self._cluster.dead.discard(node.name)
        node.stop()

    def lose_machine(self, node):
        self._applications.on_crash(node)
        self._cluster.dead.add(node.name)
        self._cluster.hung.add(node.name)

    def stop(self, node):
        """Stop a node cleanly. Beside a silent node, the others sometimes have a memory alarm."""
        cluster = self._cluster
        has_alarm = cluster.hung and self._alarm_random.random() < 0.5
        others = [each for each in cluster.up() if each is not node and has_alarm]
        for each in others:
            cluster.note(f"memory alarm on {each.name}")
            each.node.memory_measured(1 << 40, cluster.now)
        cluster.shut_down(node)
        for each in others:
            each.node.memory_measured(1, cluster.now)

    def restart(self, node):
        self.stop(node)
        node.start()

    def cut_power(self, node):
        """Stop all nodes at once. Usually `node` stays down, and sometimes others do too."""
        cluster, random = self._cluster, self._random
        others = [each for each in self._nodes() if each is not node]
        returning = random.choice(
            (self._nodes(), others, others, others, random.sample(others, len(others) // 2))
        )
        for each in cluster.nodes.values():
            if each.is_up:
                self.kill(each)
        self.end_silences()
        cluster.wait(1.0)
        cluster.note(f"start {''.join(each.name for each in returning)}")
        for each in returning:
            each.start()

    def pause(self, node):
        self._cluster.hung.add(node.name)

    def slow_disk(self, node):
        self._cluster.lagging.add(node.name)
        slow_down(node, 0.7)

    def cut(self, node, other=""):
        other = other or self._random.choice(
            [each for each in self._cluster.nodes if each != node.name]
        )
        self._cluster.note(f"between {node.name} and {other}")
        self._cluster.cuts.add(frozenset((node.name, other)))

    def isolate(self, node):
        cluster = self._cluster
        cluster.cuts |= {
            frozenset((node.name, each)) for each in cluster.nodes.keys() - {node.name}
        }
        cluster.without_register.add(node.name)

    def lose_zookeeper(self, _node):
        """Stop ZooKeeper. That alone changes nothing, so usually two nodes other than the
        controller also lose their connection.
        """
        self._cluster.register_is_away = True
        self._cluster.wait(self._random.choice(GAPS_S))
        if self._random.random() < 0.8:
            others = [
                e for e in self._cluster.nodes.values() if e is not self._cluster.controller()
            ]
            node, other = self._random.sample(others, 2)
            self.cut(node, other.name)

    def end_silences(self):
        cluster = self._cluster
        cluster.note("end_silences")
        cluster.cuts, cluster.without_register, cluster.register_is_away = set(), set(), False
        cluster.lagging = set()
        for node in cluster.nodes.values():
            restore_speed(node)
        cluster.resume()

    def repair(self, share=1.0):
        """End the silences, and start about this share of the stopped nodes."""
        cluster = self._cluster
        self.end_silences()
        for node in self._nodes():
            if cluster.is_stopped(node) and self._random.random() < share:
                cluster.note(f"start {node.name}")
                if node.is_up:
                    self.kill(node)
                node.start()

    def _nodes(self):
        return [node for node in self._cluster.nodes.values() if node.name not in self.forgotten]
