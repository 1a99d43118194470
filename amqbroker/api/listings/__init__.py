"""Turns the rows of list commands into responses of the HTTP API.

lists.py filters, sorts and paginates any list, and columns.py selects its fields. Queues can be
numerous, so queue_pages.py finds one page of them without reading the others.
"""
