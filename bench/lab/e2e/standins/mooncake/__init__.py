"""Stands in for the package of Mooncake, which needs a GPU's libraries."""
