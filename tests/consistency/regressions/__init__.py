"""Whole configurations on which a pool and the model once disagreed, in a text file per subject."""
