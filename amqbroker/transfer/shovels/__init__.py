"""Dynamic shovels: links that move messages from a queue or exchange to another."""
