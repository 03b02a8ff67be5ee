"""Times each feature through each interface, on a small and a large input, beside a peer.

To add a feature, add a row to `features.py`, and an operation of that name to each driver that has the feature.
"""
