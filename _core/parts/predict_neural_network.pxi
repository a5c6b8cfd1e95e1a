# A small MLP trained with Adam: 40 inputs, two ReLU layers of 32 units, one output, 2,500 weights.
#
# It is a residual: the caller adds its output to a heuristic score, and an untrained network
# outputs 0. Nearly all time goes into two sums over 32 floats. They use C vector extensions,
# because compilers otherwise keep the accumulators in memory, which is 4 times slower.

cdef enum:
    HIDDEN = 32

cdef extern from *:
    """
    #define LANES 32
    typedef float lanes __attribute__((vector_size(32), aligned(4), may_alias));

    /* Two versions, chosen when the module is loaded. Neither fuses multiply and add (-std=c11), so
       both give the same bits. */
    #if defined(__x86_64__) && defined(__GLIBC__) && !defined(__clang__)
    #define CLONED __attribute__((target_clones("avx2", "default")))
    #else
    #define CLONED
    #endif

    /* to[LANES] += sum of by[i] * rows[i][LANES] */
    CLONED static void add_rows(float *to, const float *by, const float *rows, int count) {
        lanes *sums = (lanes *)to;
        lanes a = sums[0], b = sums[1], c = sums[2], d = sums[3];
        for (int i = 0; i < count; i++) {
            const lanes *row = (const lanes *)(rows + LANES * i);
            const float factor = by[i];
            if (factor == 0) continue;
            a += factor * row[0];
            b += factor * row[1];
            c += factor * row[2];
            d += factor * row[3];
        }
        sums[0] = a, sums[1] = b, sums[2] = c, sums[3] = d;
    }

    /* rows[i][LANES] += by[i] * what[LANES] */
    CLONED static void add_to_rows(float *rows, const float *by, const float *what, int count) {
        const lanes *add = (const lanes *)what;
        const lanes a = add[0], b = add[1], c = add[2], d = add[3];
        for (int i = 0; i < count; i++) {
            lanes *row = (lanes *)(rows + LANES * i);
            const float factor = by[i];
            if (factor == 0) continue;
            row[0] += factor * a;
            row[1] += factor * b;
            row[2] += factor * c;
            row[3] += factor * d;
        }
    }

    /* The sum over a[i] * b[i]; `count` is a multiple of 8. */
    CLONED static float sum_products(const float *a, const float *b, int count) {
        const lanes *one = (const lanes *)a, *other = (const lanes *)b;
        lanes s = one[0] * other[0];
        for (int i = 1; i < count / 8; i++) s += one[i] * other[i];
        return ((s[0] + s[1]) + (s[2] + s[3])) + ((s[4] + s[5]) + (s[6] + s[7]));
    }

    /* to[i] += by * what[i]; `count` is a multiple of 8, here and below. */
    CLONED static void add_scaled(float *to, float by, const float *what, int count) {
        for (int i = 0; i < count / 8; i++) ((lanes *)to)[i] += by * ((const lanes *)what)[i];
    }

    /* to[i] = what[i] where test[i] > 0, else 0 */
    CLONED static void keep_where_positive(float *to, const float *what, const float *test, int count) {
        typedef int bits __attribute__((vector_size(32), aligned(4), may_alias));
        for (int i = 0; i < count / 8; i++)
            ((bits *)to)[i] = ((const bits *)what)[i] & (((const lanes *)test)[i] > 0);
    }

    /* to[i] = (what[i] - means[i]) / spreads[i] */
    CLONED static void standardize(
        float *to, const float *what, const float *means, const float *spreads, int count) {
        for (int i = 0; i < count / 8; i++)
            ((lanes *)to)[i] = (((const lanes *)what)[i] - ((const lanes *)means)[i])
                               / ((const lanes *)spreads)[i];
    }
    """
    float sum_products(const float *a, const float *b, int count) noexcept nogil
    void add_rows(float *to, const float *by, const float *rows, int count) noexcept nogil
    void add_to_rows(float *rows, const float *by, const float *what, int count) noexcept nogil
    void add_scaled(float *to, float by, const float *what, int count) noexcept nogil
    void keep_where_positive(float *to, const float *what, const float *test, int count) noexcept nogil
    void standardize(float *to, const float *what, const float *means, const float *spreads, int count) noexcept nogil

cdef extern from "math.h" nogil:
    float sqrtf(float)


cdef float[INPUTS] MEANS = [
    -5.5, -7, -5, -5.5, -5.7, -4.3, -5, -4.5, -4.5, 0, 0, -6, -6, 0.2, 0, 0.3,
    0.5, 0, 1.5, 0, -3.2, 0.5, 0,
    0, 0, 0.1, 0.1, -1.5, -5, 0.7, 0,
    1.5, 0.7, 1.2, 1, 3, 1.3, 1, 3, -2.5,
]
cdef float[INPUTS] SPREADS = [
    2.4, 2.5, 1.2, 1, 0.8, 1.4, 1.3, 2, 1.4, 0.25, 0.2, 1.7, 1.7, 0.45, 0.2, 0.5,
    0.5, 0.2, 0.75, 0.2, 1.1, 2, 0.2,
    0.25, 0.2, 0.3, 0.2, 1.5, 1.7, 0.45, 1,
    1.7, 0.5, 1.2, 1.8, 2, 1.9, 1.7, 1.6, 2,
]
# Rounded mean and standard deviation of each input. They vary little between sites.


cdef float AVERAGE_SHARE = 0.02


cdef struct Weights:  # floats only, so that `step_network` can treat it as an array
    float first[INPUTS][HIDDEN]
    float second[HIDDEN][HIDDEN]
    float first_bias[HIDDEN]
    float second_bias[HIDDEN]
    float out[HIDDEN]
    float direct[INPUTS]
    float bias
    float none[INPUTS]  # see `score_none`
    float none_bias

cdef enum:
    DECAYING = INPUTS * HIDDEN + HIDDEN * HIDDEN  # the two matrices, which come first
    WEIGHTS = INPUTS * HIDDEN + HIDDEN + HIDDEN * HIDDEN + HIDDEN + HIDDEN + INPUTS + 1 + INPUTS + 1


cdef struct Network:
    Weights weights
    Weights average  # moving average, used for inference because single steps are noisy
    Weights gradient
    Weights momentum
    Weights variance
    float back[HIDDEN][HIDDEN]  # `second`, transposed
    uint32_t steps


cdef struct Pass:  # activations of one row, saved for backpropagation
    float inputs[INPUTS]
    float first[HIDDEN]
    float second[HIDDEN]


cdef uint64_t next_random(uint64_t *state) noexcept nogil:
    """Return the next xorshift64* value. Used only for initialization and sampling."""
    state[0] ^= state[0] >> 12
    state[0] ^= state[0] << 25
    state[0] ^= state[0] >> 27
    return state[0] * <uint64_t> 0x2545F4914F6CDD1D


cdef void begin_network(Network *net, uint64_t *random) noexcept nogil:
    """Initialize the hidden layers (He uniform). The output is 0 until the network is trained."""
    cdef float *each = &net.weights.first[0][0]
    cdef float width = sqrtf(6.0 / INPUTS)
    cdef int at
    memset(net, 0, sizeof(Network))
    for at in range(INPUTS * HIDDEN):
        each[at] = width * (<float> ((next_random(random) >> 40) / 8388608.0) - 1)
    each = &net.weights.second[0][0]
    for at in range(HIDDEN * HIDDEN):
        each[at] = width * (<float> ((next_random(random) >> 40) / 8388608.0) - 1)
    transpose_weights(net)


cdef void transpose_weights(Network *net) noexcept nogil:
    cdef int row, column
    for row in range(HIDDEN):
        for column in range(HIDDEN):
            net.back[column][row] = net.weights.second[row][column]


cdef float run_network(const Weights *w, const float *inputs, Pass *kept) noexcept nogil:
    """Run the forward pass for one row, saving the activations."""
    standardize(kept.inputs, inputs, MEANS, SPREADS, INPUTS)
    memcpy(kept.first, w.first_bias, sizeof(kept.first))
    add_rows(kept.first, kept.inputs, &w.first[0][0], INPUTS)
    keep_where_positive(kept.first, kept.first, kept.first, HIDDEN)
    memcpy(kept.second, w.second_bias, sizeof(kept.second))
    add_rows(kept.second, kept.first, &w.second[0][0], HIDDEN)
    keep_where_positive(kept.second, kept.second, kept.second, HIDDEN)
    return w.bias + sum_products(kept.inputs, w.direct, INPUTS) + sum_products(kept.second, w.out, HIDDEN)


cdef inline float score_none(const Weights *w, const Pass *best) noexcept nogil:
    """Score "none of them" from the features of the best candidate.

    This is a separate linear head. For a crawler that requests unseen URLs it is almost always
    correct, and that must not distort the network that ranks the candidates.
    """
    return w.none_bias + sum_products(best.inputs, w.none, INPUTS)


cdef void add_gradient(Network *net, const Pass *kept, float slope) noexcept nogil:
    """Backpropagate one row. `slope` is the derivative of the loss with respect to its output."""
    cdef const Weights *w = &net.weights
    cdef Weights *g = &net.gradient
    cdef float[HIDDEN] first
    cdef float[HIDDEN] second
    memset(first, 0, sizeof(first))
    memset(second, 0, sizeof(second))
    g.bias += slope
    add_scaled(g.direct, slope, kept.inputs, INPUTS)
    add_scaled(g.out, slope, kept.second, HIDDEN)
    add_scaled(second, slope, w.out, HIDDEN)
    keep_where_positive(second, second, kept.second, HIDDEN)
    add_scaled(g.second_bias, 1, second, HIDDEN)
    add_to_rows(&g.second[0][0], kept.first, second, HIDDEN)
    add_rows(first, second, &net.back[0][0], HIDDEN)
    keep_where_positive(first, first, kept.first, HIDDEN)
    add_scaled(g.first_bias, 1, first, HIDDEN)
    add_to_rows(&g.first[0][0], kept.inputs, first, INPUTS)


cdef void add_none_gradient(Network *net, const Pass *best, float slope) noexcept nogil:
    net.gradient.none_bias += slope
    add_scaled(net.gradient.none, slope, best.inputs, INPUTS)


cdef void step_network(Network *net, float rate) noexcept nogil:
    """Apply one AdamW step, update the weight average and zero the gradient.

    Source: Kingma and Ba, "Adam", ICLR 2015; Loshchilov and Hutter, ICLR 2019; Polyak and Juditsky,
    "Acceleration of stochastic approximation by averaging", SIAM J. Control Optim. 30 (1992).
    """
    cdef float *weight = &net.weights.first[0][0]
    cdef float *average = &net.average.first[0][0]
    cdef float *slope = &net.gradient.first[0][0]
    cdef float *momentum = &net.momentum.first[0][0]
    cdef float *variance = &net.variance.first[0][0]
    cdef float first_part, second_part, newest
    cdef int at
    net.steps += 1
    newest = max(<float> 1.0 / net.steps, AVERAGE_SHARE)
    first_part = <float> (1 - exp(net.steps * log(0.9)))
    second_part = <float> (1 - exp(net.steps * log(0.999)))
    for at in range(WEIGHTS):
        momentum[at] += <float> 0.1 * (slope[at] - momentum[at])
        variance[at] += <float> 0.001 * (slope[at] * slope[at] - variance[at])
        weight[at] -= rate * (
            momentum[at] / first_part / (sqrtf(variance[at] / second_part) + <float> 1e-8)
            + (<float> 0.02 * weight[at] if at < DECAYING else 0)
        )
        average[at] += newest * (weight[at] - average[at])
        slope[at] = 0
    transpose_weights(net)


# -- Online training: the ring of predictions awaiting labels, and the training steps.
#
# Each prediction gets two labels. `next` is the candidate that the same client requested next.
# `used` marks the candidates that any client requested within the horizon, which is what makes a
# prefetch pay.

cdef enum:
    NEW_PER_BATCH = 32
    REPLAYED_PER_BATCH = 96  # replayed samples, which prevent forgetting
    SESSION_SAMPLES = 2048  # sessions with more requests are increasingly subsampled
    EVALUATE_EVERY = 4  # one in this many samples compares table and network, which costs a prediction
    WARMUP_SAMPLES = 65536  # after n times this many samples, only one in n is trained on
    SHARE_MAX = 8
    REPLAY_EVERY = 4  # one in this many samples enters the replay buffer
    WAITING = 1024
    SHUFFLE_SIZE = 512  # shuffle buffer size, which decorrelates one client's consecutive samples
    RULE_BINS = 24
    RECENT_BINS = 12
    BIN_COUNT_MAX = 8192

    UNKNOWN = -1

cdef float LEARNING_RATE = 0.003
cdef float SLOPE_MIN = 0.0003
"""Rows with a smaller error are not worth backpropagating."""
cdef double LOSS_MEMORY = 1.0 / 500


cdef struct Sample:
    double at_s
    uint32_t number  # number of the last request before it; 0: unused
    int count
    int next_row  # `count`: none of the candidates
    uint8_t is_settled
    uint64_t absent  # bit per candidate: not requested within the preceding horizon
    uint64_t used
    uint32_t urls[CANDIDATES]
    float next_scores[ROWS]
    float inputs[ROWS][INPUTS]


cdef struct Rates:  # observed use rates of candidates, binned by features
    float seen_count[RULE_BINS][RECENT_BINS]
    float used[RULE_BINS][RECENT_BINS]
    float seen_by_rule[RULE_BINS]
    float used_by_rule[RULE_BINS]


cdef struct Waiting:  # labeled samples not yet trained on
    uint32_t indices[WAITING]
    int count
    bint is_training  # set at SHUFFLE_SIZE samples, until they are used up


cdef struct Trainer:
    Sample *samples
    uint32_t sample_count  # ring size; a replay buffer of the same size follows, see `keep`
    uint32_t head  # index for the next prediction
    uint32_t settled  # the oldest sample whose horizon has not passed
    Waiting next_labeled
    Waiting use_labeled
    uint32_t kept
    uint64_t taken  # samples accepted since the start
    Network next
    Network use
    Rates rates
    double loss_of_rates  # moving average of the loss per candidate
    double loss_of_use
    uint64_t random
    double horizon_s


cdef inline int bin_of(float value, float width, int count) noexcept nogil:
    return max(0, min(count - 1, <int> (-value / width)))


cdef float rate_of(const Rates *rates, const float *inputs) noexcept nogil:
    """Return the observed use rate for a score and popularity, smoothed toward the score's rate."""
    cdef int rule = bin_of(inputs[IN_RULE], 0.5, RULE_BINS)
    cdef int recent = bin_of(inputs[IN_RECENT], 0.8, RECENT_BINS)
    cdef float known = (rates.used_by_rule[rule] + <float> 0.1) / (rates.seen_by_rule[rule] + 2)
    return (rates.used[rule][recent] + 2 * known) / (rates.seen_count[rule][recent] + 2)


cdef void count_rate(Rates *rates, const float *inputs, bint is_used) noexcept nogil:
    cdef int rule = bin_of(inputs[IN_RULE], 0.5, RULE_BINS)
    cdef int recent = bin_of(inputs[IN_RECENT], 0.8, RECENT_BINS)
    rates.seen_count[rule][recent] += 1
    rates.used[rule][recent] += is_used
    rates.seen_by_rule[rule] += 1
    rates.used_by_rule[rule] += is_used
    if rates.seen_count[rule][recent] > BIN_COUNT_MAX:
        rates.seen_count[rule][recent] /= 2
        rates.used[rule][recent] /= 2
    if rates.seen_by_rule[rule] > BIN_COUNT_MAX:
        rates.seen_by_rule[rule] /= 2
        rates.used_by_rule[rule] /= 2


cdef inline float logit(float p) noexcept nogil:
    return <float> log(p / (1 - min(p, 0.999)) + 1e-6)


cdef inline float sigmoid(float score) noexcept nogil:
    return <float> (1 / (1 + exp(-score)))


cdef inline double log_loss(float p, bint is_true) noexcept nogil:
    return -log(max(p if is_true else 1 - p, 1e-4))


cdef float use_probability(Trainer *s, const float *inputs) noexcept nogil:
    """Return the probability that any client requests a candidate.

    It comes from the rate table, corrected by the network if that has had the lower loss.
    """
    cdef float known = rate_of(&s.rates, inputs)
    cdef Pass kept
    if s.use.steps == 0 or s.loss_of_use > s.loss_of_rates:
        return known
    return sigmoid(logit(known) + run_network(&s.use.average, inputs, &kept))


cdef void queue_sample(Waiting *waiting, uint32_t position) noexcept nogil:
    if waiting.count < WAITING:
        waiting.indices[waiting.count] = position
        waiting.count += 1


cdef void settle(Trainer *s, Tables *t, double now_s) noexcept nogil:
    """Set the `used` label of samples whose horizon has passed. Call before counting a request."""
    cdef Sample *one
    cdef UrlEntry *entry
    cdef int at
    while s.settled != s.head:
        one = &s.samples[s.settled]
        if one.at_s + s.horizon_s >= now_s:
            return
        one.used = 0
        for at in range(one.count):
            entry = entry_of(t, one.urls[at])
            if entry is not NULL and entry.last > one.number:
                one.used |= <uint64_t> 1 << at
        one.is_settled = True
        evaluate_use(s, one)
        queue_sample(&s.use_labeled, s.settled)
        s.settled = (s.settled + 1) % s.sample_count


cdef void evaluate_use(Trainer *s, Sample *one) noexcept nogil:
    """Compare the table and the network on an unseen sample, then add it to the table."""
    cdef Pass kept
    cdef float known, corrected
    cdef bint is_used
    cdef int at
    for at in range(one.count):
        if not (one.absent >> at) & 1:
            continue
        is_used = (one.used >> at) & 1
        known = rate_of(&s.rates, one.inputs[at])
        if s.use.steps and one.number % EVALUATE_EVERY == 0:
            corrected = sigmoid(logit(known) + run_network(&s.use.average, one.inputs[at], &kept))
            s.loss_of_use += LOSS_MEMORY / 2 * (log_loss(corrected, is_used) - s.loss_of_use)
            s.loss_of_rates += LOSS_MEMORY / 2 * (log_loss(known, is_used) - s.loss_of_rates)
        count_rate(&s.rates, one.inputs[at], is_used)


cdef void backprop_next(Trainer *s, const Sample *one, float share) noexcept nogil:
    """Accumulate the softmax cross-entropy gradient over the candidates and "none of them"."""
    cdef Pass kept[CANDIDATES]
    cdef float scores[ROWS]
    cdef float highest, total = 0, slope
    cdef int row
    if one.count < 1:
        return
    for row in range(one.count):
        scores[row] = one.inputs[row][IN_RULE] + run_network(&s.next.weights, one.inputs[row], &kept[row])
    scores[one.count] = highest = score_none(&s.next.weights, &kept[0])
    for row in range(one.count):
        highest = max(highest, scores[row])
    for row in range(one.count + 1):
        scores[row] = <float> exp(scores[row] - highest)
        total += scores[row]
    for row in range(one.count):
        slope = scores[row] / total - (row == one.next_row)
        if slope > SLOPE_MIN or slope < -SLOPE_MIN:
            add_gradient(&s.next, &kept[row], slope * share)
    add_none_gradient(&s.next, &kept[0], (scores[one.count] / total - (one.next_row == one.count)) * share)


cdef void backprop_use(Trainer *s, const Sample *one, float share) noexcept nogil:
    """Accumulate the binary cross-entropy gradient for each candidate."""
    cdef Pass kept
    cdef float slope
    cdef int row
    for row in range(one.count):
        if not (one.absent >> row) & 1:
            continue
        slope = sigmoid(logit(rate_of(&s.rates, one.inputs[row])) + run_network(&s.use.weights, one.inputs[row], &kept))
        slope -= (one.used >> row) & 1
        if slope > SLOPE_MIN or slope < -SLOPE_MIN:
            add_gradient(&s.use, &kept, slope * share / 8)


cdef inline bint has_label(const Sample *one, bint is_use) noexcept nogil:
    if is_use:
        return one.is_settled
    return one.next_row != UNKNOWN


cdef Sample *sample_replay(Trainer *s, bint is_use) noexcept nogil:
    """Return a random labeled sample, or NULL if 16 attempts find none."""
    cdef Sample *one
    cdef int tries
    for tries in range(16):
        one = &s.samples[next_random(&s.random) % (s.sample_count + s.kept)]
        if one.number and has_label(one, is_use):
            return one
    return NULL


cdef void keep(Trainer *s, const Sample *one) noexcept nogil:
    """Copy some samples to the replay buffer before the ring overwrites them."""
    cdef uint32_t position = s.kept
    if one.number == 0:
        return
    if s.kept < s.sample_count:
        s.kept += 1
    elif next_random(&s.random) % REPLAY_EVERY == 0:
        position = next_random(&s.random) % s.sample_count
    else:
        return
    s.samples[s.sample_count + position] = one[0]


cdef bint should_train_on(Trainer *s, const Client *session) noexcept nogil:
    """Decide whether to train on a client's next sample.

    Subsampling keeps heavy clients from dominating, and makes a well-learned site cheaper than a
    new one.
    """
    cdef uint64_t share = max(s.taken // WARMUP_SAMPLES, <uint64_t>1)
    if session.is_bot or next_random(&s.random) % min(share, <uint64_t>SHARE_MAX) != 0:
        return False
    if session.count > SESSION_SAMPLES and next_random(&s.random) % session.count >= SESSION_SAMPLES:
        return False
    s.taken += 1
    return True


cdef bint has_batch(Waiting *waiting) noexcept nogil:
    if waiting.count >= SHUFFLE_SIZE:
        waiting.is_training = True
    elif waiting.count < NEW_PER_BATCH:
        waiting.is_training = False
    return waiting.is_training


cdef void train_batch(Trainer *s, bint is_use) noexcept nogil:
    """Run one training step of one network on new and replayed samples."""
    cdef Network *net = &s.use if is_use else &s.next
    cdef Waiting *waiting = &s.use_labeled if is_use else &s.next_labeled
    cdef float share = <float> 1.0 / (NEW_PER_BATCH + REPLAYED_PER_BATCH)
    cdef Sample *one
    cdef int at, position
    for at in range(NEW_PER_BATCH + REPLAYED_PER_BATCH):
        if at < NEW_PER_BATCH:
            position = <int> (next_random(&s.random) % waiting.count)
            one = &s.samples[waiting.indices[position]]
            waiting.count -= 1
            waiting.indices[position] = waiting.indices[waiting.count]
            if not has_label(one, is_use):
                continue  # the ring has overwritten it
        else:
            one = sample_replay(s, is_use)
        if one is NULL:
            continue
        if is_use:
            backprop_use(s, one, share)
        else:
            backprop_next(s, one, share)
    step_network(net, LEARNING_RATE)
