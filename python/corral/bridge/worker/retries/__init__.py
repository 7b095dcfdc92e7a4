"""Try a failed request again.

automatic_retries   plans a retry that needs no sender, and words its notice
repeats             decides which text a retry sends
usage_limits        shows when a usage limit ends, and the command that continues then
"""
