"""Configure and run Corral's services in one local directory."""
