"""Administration of users, virtual hosts, permissions and their limits.

users.py and vhosts.py make the changes, limits.py validates limits, and access_listing.py lists the
results.
"""
