"""Show and end the work that an agent does outside its requests. Its runner keeps the account."""
