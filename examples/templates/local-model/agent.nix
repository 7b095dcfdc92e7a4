# A chat agent on a local model. It can reach Ollama and nothing else.
{ config, ... }:
let
  model = "llama3.2:3b";
  systemPrompt = "You are a helpful assistant in a chat. Keep your answers short.";
  inherit (config.services.ollama) host port;
  servesLoopback = builtins.elem host [
    "0.0.0.0"
    "[::]"
    "localhost"
  ];
in
{
  services.ollama = {
    enable = true;
    loadModels = [ model ];
  };

  services.cowboy = {
    hostServices.ollama = {
      inherit port;
      address = if servesLoopback then "127.0.0.1" else host;
    };

    agents.chat = {
      runner = {
        kind = "exec";
        command = [
          "corral-chat"
          "--url=http://127.0.0.1:${toString port}/v1"
          "--model=${model}"
        ];
        # All users can read the Nix store. Set a private prompt in `environmentFiles` instead.
        environment.CHAT_SYSTEM_PROMPT = systemPrompt;
      };
      path = [ config.services.cowboy.package ];
      sources.a2a.on_interrupt = "resume"; # it has no side effects
      hostServices = [ "ollama" ];
      resources.memoryMax = "512M";
    };
  };
}
