"""The OpenAPI description of the HTTP API, which is also the source of its reference page.

Paths, methods and user tags come from api/routes.py, and summaries from the docstrings of the
handlers. operations.py adds the input and output of each handler, in terms of inputs.py and
objects.py. document.py combines them. The tests compare the result with real responses.
"""
