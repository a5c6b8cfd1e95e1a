"""What visitors will ask for next, and what it is worth to fetch ahead.

Cores without input or output: they take plain records of requests and `now`, never the engine. Only
`model_folder` touches the disk, where trained models lie.
"""
