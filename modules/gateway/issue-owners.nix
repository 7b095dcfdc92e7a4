# Why a project's `issue_label` would start tasks for nobody, with the bridge on this host.
{ lib, config }:
let
  derived = import ./derived.nix { inherit lib config; };
  bridge = config.services.a2a-bridge;
  inherit (bridge) settings;
  orEmpty = list: if list == null then [ ] else list;
  isWildcard = lib.hasInfix "*";
  toRegex = pattern: lib.concatMapStringsSep ".*" lib.escapeRegex (lib.splitString "*" pattern);
  allows = user: lib.any (pattern: builtins.match (toRegex pattern) user != null);

  # As `BridgeSettings.find_only_person` counts them.
  listPeople =
    lists:
    if lib.any (list: !lib.any isWildcard list) lists then
      lib.filter (user: !isWildcard user && lib.all (allows user) lists) (
        lib.unique (lib.concatLists lists)
      )
    else if lists != [ ] then
      [ ]
    else if settings.declared_users != null then
      settings.declared_users
    else
      lib.filter (lib.hasPrefix "@") [ (toString settings.operator) ];

  checkProject =
    agent: ghost: name: project:
    let
      lists = lib.filter (list: list != [ ]) [
        (orEmpty settings.allowed_senders)
        (orEmpty ghost.allowed_senders)
      ];
      owner = project.issue_owner or "";
      option = "services.cowboy.agents.${agent}.runner.projects.${name}.issue_owner";
    in
    if project.issue_label or "" == "" then
      [ ]
    else if owner == "" then
      lib.optional (
        lib.length (listPeople lists) != 1
      ) "${option}: must be set, because several people may use the agent"
    else
      lib.optional (!lib.all (allows owner) lists) "${option}: ${owner} may not use the agent";

  checkAgent =
    agent: options:
    let
      ghosts = lib.filter (ghost: lib.elem ghost.url (derived.urls agent)) (
        lib.attrValues bridge.agents
      );
      projects = (derived.sourceOf options).runner.projects or { };
      checkGhost = ghost: lib.concatLists (lib.mapAttrsToList (checkProject agent ghost) projects);
    in
    lib.concatMap checkGhost ghosts;
in
lib.optionals bridge.enable (lib.concatLists (lib.mapAttrsToList checkAgent derived.agents))
