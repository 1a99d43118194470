"""Applications that are legitimate, but untidy.

Each public function of these modules is an application, and gets a `Tenant`. It starts in the
first phase, and delays the next one until it returns or awaits a later one. Its interruptions and
findings are recorded for it. `catalog.only_on` limits it to one layout.
"""
