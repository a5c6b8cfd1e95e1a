# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""The policy network of one two-action decision, with its sample buffer and its PPO update.

`tests/features/learning/train/ppo_reference.py` defines the algorithm in torch. This module
computes the same update with hand-written gradients, so that a node learns without numpy or torch.
A test compares the two.
"""

from libc.math cimport exp, isfinite, log, pow, sqrt
from libc.stdint cimport uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

cdef enum:
    HIDDEN = 16
    FEATURES_MAX = 64
    WEIGHTS_MAX = FEATURES_MAX * (HIDDEN + 1) + 2 * HIDDEN + 1
    SAMPLES_MAX = 16384
    BATCH = 512
    EPOCHS = 2

cdef double CLIP = 0.2
cdef double ENTROPY = 0.3
cdef double LEARNING_RATE = 0.005
cdef double BETA1 = 0.9
cdef double BETA2 = 0.99
cdef double EPSILON = 2e-5
cdef double FEATURE_MAX = 16
cdef double LOG_ODDS_MAX = 14
cdef double WEIGHT_MAX = 1000


cdef inline double clamp(double value, double limit) noexcept nogil:
    """Limit a value to [-limit, limit]. NaN becomes 0, so that no input can corrupt the weights."""
    if value != value:
        return 0
    return max(-limit, min(limit, value))


cdef inline double sigmoid(double logit) noexcept nogil:
    return 1 / (1 + exp(-clamp(logit, 30)))


cdef class PolicyNetwork:
    """An MLP with 16 ReLU units and a linear path, which corrects a prior's log odds of success.

    The weights are one vector: the hidden layer [features, 16], its bias [16], the output layer
    [16], the linear path [features] and the output bias. The last three start at 0, so an untrained
    network returns the prior. Not thread-safe.
    """

    cdef readonly int feature_count
    cdef readonly uint64_t updates
    cdef int weight_count
    cdef double log_price_min, log_price_max
    cdef uint64_t random, added, steps
    cdef float *samples  # [SAMPLES_MAX, features + 2]: the features, the prior and the benefit
    cdef double weights[WEIGHTS_MAX]
    cdef double gradient[WEIGHTS_MAX]
    cdef double momentum[WEIGHTS_MAX]
    cdef double variance[WEIGHTS_MAX]

    def __cinit__(self, int feature_count, double price_min, double price_max, uint64_t seed):
        cdef int at
        if not 0 < feature_count <= FEATURES_MAX:
            raise ValueError(f"invalid feature count {feature_count}: expected 1 to {FEATURES_MAX}")
        if not 0 < price_min <= price_max:
            raise ValueError(f"invalid prices {price_min} to {price_max}: expected 0 < min <= max")
        self.samples = <float *> calloc(SAMPLES_MAX * (feature_count + 2), sizeof(float))
        if self.samples is NULL:
            raise MemoryError
        self.feature_count = feature_count
        self.weight_count = feature_count * (HIDDEN + 1) + 2 * HIDDEN + 1
        self.log_price_min, self.log_price_max = log(price_min), log(price_max)
        self.random = seed
        for at in range(feature_count * HIDDEN):
            self.weights[at] = (2 * self.uniform() - 1) * sqrt(3.0 / feature_count)

    def __dealloc__(self):
        free(self.samples)

    def log_odds(self, features, double prior):
        """Return the corrected log odds that acting succeeds."""
        cdef float row[FEATURES_MAX + 2]
        cdef double hidden[HIDDEN]
        self.read_row(row, features, prior)
        return self.forward(row, hidden)

    def add_sample(self, features, double prior, double benefit):
        """Store an outcome, replacing the oldest of 16,384. A benefit of 0 means failure."""
        cdef float row[FEATURES_MAX + 2]
        self.read_row(row, features, prior)
        row[self.feature_count + 1] = clamp(benefit, FEATURE_MAX)
        memcpy(self.row_at(self.added % SAMPLES_MAX), row, (self.feature_count + 2) * sizeof(float))
        self.added += 1

    def draw_batch(self):
        """Return 512 random pairs of a sample's index and a log-uniform price, or none if empty."""
        cdef uint64_t count = min(self.added, <uint64_t> SAMPLES_MAX)
        cdef double width = self.log_price_max - self.log_price_min
        return [
            (<int> (self.uniform() * count), exp(self.log_price_min + self.uniform() * width))
            for _ in range(BATCH if count else 0)
        ]

    def update(self, list batch):
        """Run one PPO update on pairs of a sample's index and a price, as from `draw_batch`."""
        cdef int indices[BATCH]
        cdef double prices[BATCH]
        cdef double old[BATCH]
        cdef int at, epoch, count = len(batch)
        if not 0 < count <= BATCH:
            raise ValueError(f"invalid batch of {count} samples: expected 1 to {BATCH}")
        for at in range(count):
            indices[at], prices[at] = batch[at]
            if not (0 <= indices[at] < <int> min(self.added, <uint64_t> SAMPLES_MAX) and prices[at] > 0):
                raise ValueError(f"invalid batch entry {batch[at]}: expected a sample and a price")
        for epoch in range(EPOCHS):
            memset(self.gradient, 0, sizeof(self.gradient))
            for at in range(count):
                self.add_gradient(self.row_at(indices[at]), prices[at], &old[at], epoch == 0)
            self.step(count)
        self.updates += 1

    def get_weights(self):
        """Return a copy of the weight vector."""
        return [self.weights[at] for at in range(self.weight_count)]

    def set_weights(self, weights, uint64_t updates):
        """Replace the weights and the update count, and reset the optimizer."""
        cdef list values = [float(each) for each in weights]
        cdef int at
        if len(values) != self.weight_count:
            raise ValueError(f"got {len(values)} weights, expected {self.weight_count}")
        for value in values:
            if not isfinite(value) or abs(value) > WEIGHT_MAX:
                raise ValueError(f"got the weight {value}, expected at most {WEIGHT_MAX:g} in size")
        for at in range(self.weight_count):
            self.weights[at], self.momentum[at], self.variance[at] = values[at], 0, 0
        self.steps, self.updates = 0, updates

    cdef double uniform(self) noexcept:
        """Return a number in [0, 1), by SplitMix64."""
        self.random += <uint64_t> 0x9E3779B97F4A7C15
        cdef uint64_t z = self.random
        z = (z ^ (z >> 30)) * <uint64_t> 0xBF58476D1CE4E5B9
        z = (z ^ (z >> 27)) * <uint64_t> 0x94D049BB133111EB
        return ((z ^ (z >> 31)) >> 11) / 9007199254740992.0

    cdef inline float *row_at(self, uint64_t index) noexcept:
        return self.samples + index * (self.feature_count + 2)

    cdef int read_row(self, float *row, features, double prior) except -1:
        cdef int at
        if len(features) != self.feature_count:
            raise ValueError(f"got {len(features)} features, expected {self.feature_count}")
        for at in range(self.feature_count):
            row[at] = clamp(features[at], FEATURE_MAX)
        row[self.feature_count] = clamp(prior, LOG_ODDS_MAX)
        return 0

    cdef double forward(self, const float *row, double *hidden) noexcept:
        cdef int at, unit, count = self.feature_count
        cdef const double *bias = self.weights + count * HIDDEN
        cdef const double *output = bias + HIDDEN
        cdef const double *linear = output + HIDDEN
        cdef double sums[HIDDEN]
        cdef double value, total = row[count] + linear[count]
        memcpy(sums, bias, sizeof(sums))
        for at in range(count):
            value = row[at]
            if value != 0:
                total += value * linear[at]
                for unit in range(HIDDEN):
                    sums[unit] += value * self.weights[at * HIDDEN + unit]
        for unit in range(HIDDEN):
            hidden[unit] = max(0.0, sums[unit])
            total += hidden[unit] * output[unit]
        return total

    cdef void add_gradient(self, const float *row, double price, double *old, bint is_first) noexcept:
        """Add one sample's gradient of the objective. The first epoch sets `old`, pi_old(act)."""
        cdef int at, unit, count = self.feature_count
        cdef double hidden[HIDDEN]
        cdef double slopes[HIDDEN]
        cdef double *bias = self.gradient + count * HIDDEN
        cdef double *output = bias + HIDDEN
        cdef double *linear = output + HIDDEN
        cdef double logit = self.forward(row, hidden) - log(price)
        cdef double act = sigmoid(logit)
        cdef double reward = row[count + 1] if row[count + 1] > 0 else -price
        cdef double sign = 1 if reward > 0 else -1
        cdef double unclipped = 0, slope, value
        if is_first:
            old[0] = act
        # The advantage of acting is (1 - old) * reward, and that of not acting is -old * reward.
        # An action stops contributing once its ratio has moved by CLIP in its advantage's direction.
        if sign * (act - old[0]) < CLIP * old[0]:
            unclipped += 1 - old[0]
        if sign * (act - old[0]) < CLIP * (1 - old[0]):
            unclipped += old[0]
        slope = act * (1 - act) * (reward * unclipped - ENTROPY * min(1.0, price) * logit) / sqrt(price)
        linear[count] += slope
        for unit in range(HIDDEN):
            output[unit] += slope * hidden[unit]
            slopes[unit] = slope * self.weights[(count + 1) * HIDDEN + unit] if hidden[unit] > 0 else 0
            bias[unit] += slopes[unit]
        for at in range(count):
            value = row[at]
            if value != 0:
                linear[at] += slope * value
                for unit in range(HIDDEN):
                    self.gradient[at * HIDDEN + unit] += value * slopes[unit]

    cdef void step(self, int count) noexcept:
        """Take one Adam step up the mean gradient of `count` samples."""
        self.steps += 1
        cdef double first = 1 - pow(BETA1, self.steps), second = 1 - pow(BETA2, self.steps)
        cdef double slope
        cdef int at
        for at in range(self.weight_count):
            slope = self.gradient[at] / count
            self.momentum[at] += (1 - BETA1) * (slope - self.momentum[at])
            self.variance[at] += (1 - BETA2) * (slope * slope - self.variance[at])
            self.weights[at] = clamp(
                self.weights[at]
                + LEARNING_RATE * self.momentum[at] / first / (sqrt(self.variance[at] / second) + EPSILON),
                WEIGHT_MAX,
            )
