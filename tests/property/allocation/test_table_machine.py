"""Runs the state machine of `table_machine` against the product."""

from support.runner.profiles import examples
from table_machine import TableMachine

TestTable = TableMachine.TestCase
TestTable.settings = examples(3, steps=60)


def test_a_change_of_targets_ends_although_the_last_surplus_left_with_its_holder():
    machine = TableMachine()
    machine.check_out("A", "alpha", 1)
    machine.distribute({"alpha": 0, "beta": 5, "gamma": 5, "delta": 5})
    machine.give_up("alpha", 4, due=True)
    machine.hands_over("A", "alpha", "beta")
    assert machine.feature.changing
    machine.all_come_back()
    assert machine.feature.allocations == {"alpha": 0, "beta": 6, "gamma": 5, "delta": 5}
