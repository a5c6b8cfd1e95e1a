"""GPT-2 as a ranker of next pages.

The transformer has the blocks, shapes and parameter names of Hugging Face's `GPT2Model`, and a test
compares it with values from `transformers`. A linear layer replaces the token embedding, because a
token is a vector of features that describe one page view. The last hidden state defines a small
network that scores each possible next page, so it can weigh the features differently on each site
and for each visitor.

Source: Radford et al., "Language Models are Unsupervised Multitask Learners", 2019, section 2.3;
huggingface/transformers, models/gpt2/modeling_gpt2.py.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional

from neuro import native

LAYER_NORM_EPSILON = 1e-5
_INIT_STD = 0.1
"""Standard deviation of the initial weights: GPT-2's 0.02, scaled from width 768 to 32."""
_PADDING_LOGIT = -1e4


@dataclass(frozen=True, slots=True, kw_only=True)
class GptConfig:
    """Dimensions of the transformer, named as in `GPT2Config`."""

    n_positions: int = native.HISTORY_MAX
    n_embd: int = 32
    n_layer: int = 2
    n_head: int = 2


class Conv1D(nn.Module):
    """Linear layer with GPT-2's weight layout, float32 [inputs, outputs]."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.randn(inputs, outputs) * _INIT_STD)
        self.bias = nn.Parameter(torch.zeros(outputs))

    def forward(self, hidden: Tensor) -> Tensor:
        """Apply the affine map: float32 [..., inputs] to float32 [..., outputs]."""
        return hidden @ self.weight + self.bias


class Attention(nn.Module):
    """Causal multi-head self-attention."""

    def __init__(self, config: GptConfig) -> None:
        super().__init__()
        self.n_head = config.n_head
        self.c_attn = Conv1D(config.n_embd, 3 * config.n_embd)
        self.c_proj = Conv1D(config.n_embd, config.n_embd)

    def forward(self, hidden: Tensor) -> Tensor:
        """Apply causal self-attention. Input and output: float32 [batch, time, n_embd]."""
        time, size = map(int, hidden.shape[1:])
        query, key, value = (
            part.reshape(-1, time, self.n_head, size // self.n_head).transpose(1, 2)
            for part in self.c_attn(hidden).split(size, dim=-1)
        )
        mixed = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        joined: Tensor = self.c_proj(mixed.transpose(1, 2).reshape(-1, time, size))
        return joined


class Mlp(nn.Module):
    """Position-wise feed-forward network with a GELU activation."""

    def __init__(self, config: GptConfig) -> None:
        super().__init__()
        self.c_fc = Conv1D(config.n_embd, 4 * config.n_embd)
        self.c_proj = Conv1D(4 * config.n_embd, config.n_embd)

    def forward(self, hidden: Tensor) -> Tensor:
        """Apply the feed-forward network. Input and output: float32 [batch, time, n_embd]."""
        widened = functional.gelu(self.c_fc(hidden), approximate="tanh")  # `gelu_new`
        narrowed: Tensor = self.c_proj(widened)
        return narrowed


class Block(nn.Module):
    """Pre-norm transformer block: self-attention and an MLP, each with a residual connection."""

    def __init__(self, config: GptConfig) -> None:
        super().__init__()
        self.ln_1 = nn.LayerNorm(config.n_embd, eps=LAYER_NORM_EPSILON)
        self.attn = Attention(config)
        self.ln_2 = nn.LayerNorm(config.n_embd, eps=LAYER_NORM_EPSILON)
        self.mlp = Mlp(config)

    def forward(self, hidden: Tensor) -> Tensor:
        """Apply the transformer block. Input and output: float32 [batch, time, n_embd]."""
        hidden = hidden + self.attn(self.ln_1(hidden))
        return hidden + self.mlp(self.ln_2(hidden))


class Transformer(nn.Module):
    """GPT-2 after the token embedding: position embedding, blocks and final layer norm."""

    def __init__(self, config: GptConfig) -> None:
        super().__init__()
        self.wpe = nn.Embedding(config.n_positions, config.n_embd)
        self.h = nn.ModuleList(Block(config) for _ in range(config.n_layer))
        self.ln_f = nn.LayerNorm(config.n_embd, eps=LAYER_NORM_EPSILON)
        nn.init.normal_(self.wpe.weight, std=_INIT_STD)

    def forward(self, inputs_embeds: Tensor) -> Tensor:
        """Map embedded tokens to hidden states. Both are float32 [batch, time, n_embd]."""
        hidden = inputs_embeds + self.wpe.weight[: int(inputs_embeds.shape[1])]
        for block in self.h:
            hidden = block(hidden)
        normalized: Tensor = self.ln_f(hidden)
        return normalized


class NextPageGpt2(nn.Module):
    """A GPT-2 that scores the pages which a visitor may open next, given the visitor's last page
    views.
    """

    def __init__(self) -> None:
        super().__init__()
        config = GptConfig()
        self.sizes = config.n_embd, config.n_embd, native.FEATURE_COUNT, 1
        self.embed = Conv1D(native.TOKEN_SIZE, config.n_embd)
        self.transformer = Transformer(config)
        self.candidate = Conv1D(native.FEATURE_COUNT, config.n_embd)
        self.head = Conv1D(config.n_embd, sum(self.sizes))
        nn.init.normal_(self.head.weight, std=_INIT_STD / 10)

    def forward(self, tokens: Tensor, features: Tensor) -> Tensor:
        """Return a logit for each possible next page, followed by one for "another page, or none".

        `_core/parts/navigation_model_inputs.pxi` names the values on the last axis of each input.

        Args:
            tokens: The visitor's last page views, newest last: float32 [batch, HISTORY_MAX,
                TOKEN_SIZE].
            features: The possible next pages: float32 [batch, CANDIDATES_MAX, FEATURE_COUNT]. A row
                whose first feature is 0 is padding.

        Returns:
            float32 [batch, CANDIDATES_MAX + 1].
        """
        state = self.transformer(self.embed(tokens))[:, -1]
        shift, query, direct, other = self.head(state).split(self.sizes, -1)
        hidden = torch.relu(self.candidate(features) + shift[:, None])
        logits = (hidden @ query[..., None] + features @ direct[..., None])[..., 0]
        logits = logits + _PADDING_LOGIT * (1 - features[..., 0])
        # Most views are not followed by any single candidate, so that logit starts high.
        return torch.cat([logits, 4 + 3 * other], -1)
