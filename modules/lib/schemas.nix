# The programs' settings: type, default and description, by model and name.
# `python -m tests.nix.options_page` generates settings.json from the Python models.
let
  models = builtins.fromJSON (builtins.readFile ./settings.json);
in
models
// {
  runners = {
    acp = models.runner_acp;
    echo = models.runner_echo;
    exec = models.runner_exec;
    tamq = models.runner_tamq;
  };
}
