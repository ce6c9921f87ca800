"""A vendor's activation service, which turns activation keys into offline tickets.

The service has a key pair of its own, as a pool does. The vendor signs one license code per product
for that key, so the vendor's private key stays offline.
"""
