"""`python -m weave.router`: the process that `weave router` and `weave launch` run."""

try:
    from weave.system.daemon import imports

    imports.guard_imports()
    imports.defer_openssl_imports()
    from weave.router.main import main
except KeyboardInterrupt:  # ctrl-c while modules are loaded
    raise SystemExit(130) from None

if __name__ == "__main__":
    main()
