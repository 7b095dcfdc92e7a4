"""A pull request's status. It takes the same path for every reader, including `runner.follow`.

1. fact_readers   reads the facts from the forge's API
2. status         makes one status of them
3. status_texts   words it
"""
