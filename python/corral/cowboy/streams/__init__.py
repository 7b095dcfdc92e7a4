"""Redis Streams access: connections, the consumer group and operator commands."""
