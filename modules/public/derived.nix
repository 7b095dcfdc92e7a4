# What the public host may change in a Synapse, depending on who enabled it.
{
  lib,
  config,
  options,
}:
let
  cfg = config.services.corral.public;
  defaultPriority = (lib.mkDefault null).priority;
  hasChosen = option: option.highestPrio <= defaultPriority;
in
rec {
  # The operator enabled Synapse, which may have had users before Corral came.
  ownSynapse = options.services.matrix-synapse.enable.highestPrio < defaultPriority;

  # Such a Synapse keeps federating, unless the operator says otherwise.
  closesFederation =
    !cfg.federation.enable
    && (!ownSynapse || hasChosen options.services.corral.public.federation.enable);
}
