-- oldest: 1
-- The users that `create-users` has seen. `created`: it made the account.
CREATE TABLE bridge_declared_users (
    user_id text    PRIMARY KEY,
    created boolean NOT NULL
);

-- A room is told once that an agent has been removed.
CREATE UNIQUE INDEX bridge_room_notices_removed ON bridge_room_notices (ghost, room_id)
    WHERE kind = 'agent_removed';
