"""Invitations, joins and guests."""
