"""The topic exchange, whose binding keys are patterns of dot-separated words.

`*` matches exactly one word and `#` matches zero or more. The empty key has no words, so `#`
matches it and `*` does not. `a.` has two words, of which the second is empty. `*` and `#` are
wildcards only as whole words.

Binding keys are stored in a trie of words, and routing simulates it like an NFA: each word of the
routing key advances a list of active nodes. With the bindings `a.*` and `a.#`, the word `a`
activates the nodes `a` and `a.#`. A second word activates `a.*` and keeps `a.#` active, and a third
leaves only `a.#`.

A `#` node can be entered from its parent and from itself in the same step, so each node records the
last step that reached it and is listed at most once per word. For any number of `#` wildcards, the
cost is thus at most the number of words times the number of nodes that match a prefix of the key.
Other nodes are never visited. Unbinding prunes the trie.

Source: AMQP 0-9-1 section 3.1.3.3, RabbitMQ's `rabbit_exchange_type_topic`.
"""

from typing import Final, final, override

from mypy_extensions import i64

from amqbroker.exchanges.base import Binding, Bucket, Destination, Exchange, Table, merge
from amqbroker.exchanges.words import Words

ONE_WORD: Final = "*"
ANY_WORDS: Final = "#"
DOT: Final = 0x2E


@final
class _Node:
    """A trie node, which represents a prefix of one or more binding keys."""

    __slots__ = ("any_words", "bucket", "children", "is_any_words", "one_word", "step")

    def __init__(self, is_any_words: bool) -> None:
        self.is_any_words = is_any_words
        self.step: i64 = 0  # the last routing step that reached this node
        self.children: dict[str, _Node] | None = None  # children for literal words
        self.one_word: _Node | None = None  # the child for `*`
        self.any_words: _Node | None = None  # the child for `#`
        self.bucket: Bucket | None = None  # the bindings whose key ends here

    def child(self, word: str) -> _Node | None:
        """Return the child for a word of a binding key, or None."""
        if word == ONE_WORD:
            return self.one_word
        if word == ANY_WORDS:
            return self.any_words
        return None if self.children is None else self.children.get(word)

    def make_child(self, word: str) -> _Node:
        """Return the child for a word of a binding key, creating it if necessary."""
        node = self.child(word)
        if node is not None:
            return node
        node = _Node(word == ANY_WORDS)
        if word == ONE_WORD:
            self.one_word = node
        elif word == ANY_WORDS:
            self.any_words = node
        else:
            if self.children is None:
                self.children = {}
            self.children[word] = node
        return node

    def drop_child(self, word: str) -> None:
        """Remove the child for a word of a binding key."""
        if word == ONE_WORD:
            self.one_word = None
        elif word == ANY_WORDS:
            self.any_words = None
        elif self.children is not None:
            del self.children[word]
            if not self.children:
                self.children = None

    def is_empty(self) -> bool:
        """Return whether the node has neither bindings nor children."""
        return (
            self.bucket is None
            and self.children is None
            and self.one_word is None
            and self.any_words is None
        )


def split_words(key: str) -> list[str]:
    """Split a binding key or routing key into words. The empty key has none."""
    return key.split(".") if key else []


def _activate_node(first: _Node, reached: list[_Node], step: i64) -> None:
    """Activate a node and the chain of `#` nodes below it, since `#` can match zero words."""
    node: _Node | None = first
    while node is not None and node.step != step:
        node.step = step
        reached.append(node)
        node = node.any_words


@final
class TopicExchange(Exchange):
    """Routes by matching the routing key against wildcard patterns."""

    def __init__(
        self,
        name: str,
        type_name: str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
    ) -> None:
        super().__init__(name, type_name, durable, auto_delete, internal, arguments)
        self._root = _Node(False)
        self._step: i64 = 0
        self._words = Words()

    @override
    def key_class(self, address: bytes, start: i64) -> object:
        """Return the numbers of the key's words as the digits of one integer.

        Words that occur in no binding key all have the number 0, because only wildcards match them.
        With the binding `order.*`, the keys `order.17` and `order.18` are thus in the same class.
        """
        size: i64 = len(address)
        if start == size:
            return 0
        words = self._words
        digits = 1
        while start <= size:
            end = start
            while end < size and address[end] != DOT:
                end += 1
            digits = digits * int(words.number_limit) + int(words.number(address, start, end))
            start = end + 1
        return digits

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        step = self._step + 1
        reached: list[_Node] = []
        _activate_node(self._root, reached, step)
        for word in split_words(routing_key):
            step += 1
            previous = reached
            reached = []
            for node in previous:
                if node.is_any_words:
                    _activate_node(node, reached, step)
                if node.one_word is not None:
                    _activate_node(node.one_word, reached, step)
                if node.children is not None:
                    child = node.children.get(word)
                    if child is not None:
                        _activate_node(child, reached, step)
            if not reached:
                break
        self._step = step
        return merge([node.bucket for node in reached if node.bucket is not None])

    @override
    def _added(self, binding: Binding) -> None:
        node = self._root
        for word in split_words(binding.key):
            node = node.make_child(word)
            self._words.add(word)
        if node.bucket is None:
            node.bucket = Bucket()
        node.bucket.add(binding)

    @override
    def _removed(self, binding: Binding) -> None:
        words = split_words(binding.key)
        node = self._root
        path = [node]
        for word in words:
            child = node.child(word)
            assert child is not None, (self.name, binding.key)
            node = child
            path.append(node)
            self._words.remove(word)
        bucket = node.bucket
        assert bucket is not None, (self.name, binding.key)
        bucket.remove(binding)
        if not bucket.bindings:
            node.bucket = None
        depth = len(words)
        while depth > 0 and path[depth].is_empty():
            depth -= 1
            path[depth].drop_child(words[depth])
