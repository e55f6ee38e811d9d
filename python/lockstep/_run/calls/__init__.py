"""The collectives of a script, whoever calls them. interception.py is the way in.

ledger.py    counts the bytes of a step by kind
sums.py      compresses all-reduces and reduce-scatters that are known to have gradients
gathers.py   sends only the changes of all-gathers and broadcasts
"""
