"""Interning of topic words: a word has a number while it is in use, despite hash collisions."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.exchanges.words import UNKNOWN, Words

# "Aa" and "BB" have the same checksum, and so do "" and "\0".
TEXTS = ["Aa", "BB", "AaAa", "AaBB", "BBBB", "", "\0", "é", "\udcff"]


def number_of(words, text):
    encoded = text.encode("utf-8", "surrogateescape")
    return words.number(b"x." + encoded + b".y", 2, 2 + len(encoded))


@given(st.lists(st.tuples(st.sampled_from(TEXTS), st.booleans()), max_size=40))
def test_words_in_use_have_distinct_numbers(changes):
    words, uses = Words(), Counter()
    for text, is_removal in changes:
        if is_removal and uses[text]:
            words.remove(text)
            uses[text] -= 1
        else:
            words.add(text)
            uses[text] += 1
        numbers = [number_of(words, each) for each in TEXTS if uses[each]]
        assert len(set(numbers)) == len(numbers)
        assert all(UNKNOWN < number < words.number_limit for number in numbers)
        assert all(number_of(words, each) == UNKNOWN for each in TEXTS if not uses[each])


def test_a_word_with_a_lone_surrogate_can_be_added_and_removed():
    words = Words()
    words.add("\ud800")
    words.add("a")
    words.remove("\ud800")
    assert number_of(words, "a") != UNKNOWN
