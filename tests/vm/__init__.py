"""Tests that boot and kill VMs; see docs/explanation/vm-tests.md."""
