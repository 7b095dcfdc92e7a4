"""React when a ghost or a person enters a room, or the room itself changes.

invites        accepts or declines a ghost's invitation
joins          keeps a room's messages in order while the ghost joins
room_changes   reacts to a new member, to encryption and to a room's upgrade
guests         recognises a newcomer where one person was alone with agents
"""
