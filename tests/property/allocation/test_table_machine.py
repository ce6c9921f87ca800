"""Runs the state machine of `table_machine` against the product."""

from support.runner.profiles import examples
from table_machine import TableMachine

TestTable = TableMachine.TestCase
TestTable.settings = examples(3, steps=60)
