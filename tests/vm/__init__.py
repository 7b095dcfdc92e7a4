"""Tests that boot and kill VMs; see docs/how-to/crash-tests.md#vm-tests."""
