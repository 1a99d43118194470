"""Authentication and authorization of users."""
