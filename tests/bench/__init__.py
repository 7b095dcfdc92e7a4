"""The benchmarks of `./corral bench`. docs/explanation/performance.md describes their method."""
