"""Entry point of the frozen program, equivalent to the console script."""

import sys

if __name__ == "__main__":
    if sys.argv[1:] == ["image-worker"]:
        from neuro.features.images import worker

        sys.exit(worker.main())
    if sys.argv[1:] == ["parser-worker"]:
        from neuro.edge.parsing import worker as parser_worker

        sys.exit(parser_worker.main())
    if sys.argv[1:] == ["file-server"]:
        from neuro.edge.files import worker as file_server

        sys.exit(file_server.main())
    if sys.argv[1:] == ["dns-challenge"]:
        from neuro.features.tls import dns_challenge_worker

        sys.exit(dns_challenge_worker.main())
    from neuro.cli.main import main

    sys.exit(main())
