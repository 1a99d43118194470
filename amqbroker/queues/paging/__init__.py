"""Paging, which keeps a backlog on disk instead of in memory.

memory.py accounts for messages and chooses the lines to page out. page_in.py loads them again in
order, and lookup.py reads single ones. damage.py records what could not be read. Held messages are
paged out by core/resources/page_out.py, with the help of held_index.py.
"""
