"""The socket protocol: frames, request validation and the JSON Schema."""
