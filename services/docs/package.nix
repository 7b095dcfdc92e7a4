# The documentation as a site (`./corral docs`): `nix build .#docs`, then result/index.html.
{
  lib,
  corral,
  python3,
  runCommand,
}:
runCommand "corral-docs-${corral.version}"
  {
    nativeBuildInputs = [ (python3.withPackages (packages: [ packages.mkdocs-material ])) ];
    meta = {
      description = "The documentation of Corral as an offline site";
      license = lib.licenses.asl20;
      platforms = lib.platforms.all;
    };
  }
  ''
    mkdocs build --config-file ${../../docs}/site/mkdocs.yml --site-dir "$out"
  ''
