-- Runs on the bridge's ledger when Synapse is restored with it. The bridge cannot notice such a
-- restore, so this makes it replace its devices, and clients share their room keys again.
UPDATE public.bridge_devices SET revision = 0;
