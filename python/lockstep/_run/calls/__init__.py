"""The collectives of a script, whoever calls them.

entry.py          receives each call from PyTorch's dispatcher, and shows it to the observers
counting.py       is the observer that enters its bytes in the ledger
interception.py   passes it to the channel of its group (channel.py), and to its lane (lane.py)
sums.py           is the lane that compresses all-reduces and reduce-scatters of gradients
gathers.py        is the lane that sends only the changes of all-gathers and broadcasts
delivery.py       sends each piece of such a call (parts.py) as a difference from a copy (copies.py)
"""
