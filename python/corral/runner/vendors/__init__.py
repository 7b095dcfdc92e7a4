"""What each coding agent does differently from ACP. `default` has the interface."""
