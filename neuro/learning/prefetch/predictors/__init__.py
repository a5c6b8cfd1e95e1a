"""Algorithms that predict requests and decide which prefetches are worth their cost.

`online_predictor` learns next requests online; `gpt_predictor` and `onnx_inference` run a trained
GPT-2. `subresource_extraction` and `sequential_prefetch` derive candidates from content and URLs,
and `refresh_ahead` selects objects to revalidate early. `prefetch_budget` admits candidates and
`prefetch_queue` paces them. These modules take plain records and the current time; only
`model_store` accesses the disk.
"""
