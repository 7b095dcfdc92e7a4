"""Configure and run Corral's services in one local directory.

`location` chooses the directory, and `lifecycle` locks it. `topology` writes the services' files
into it. A deployment is then made of these parts:

- `cowboy`: Redis, and an agent's daemon and runner. `own_agent` describes the user's agent.
- `bridge`: PostgreSQL, Synapse and the bridge. `trial_room` is the room that it offers.
- `agent_host`: the agents behind that bridge, with their `gateway`.
- `remote_side`: the agents and their gateway, for a bridge on another machine.

After the start, `resident` watches over the processes.
"""
