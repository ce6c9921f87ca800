"""Pools of real servers, and the clients and commands that tests run against them."""
