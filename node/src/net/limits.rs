//! How long frames and answers may be.

use rumormill::base::codec::{FRAME_LEN_MAX, RESPONSE_LEN_MAX};

use super::NetworkConfig;

/// Frames and answers as long as the protocol may make them.
pub fn network_limits(config: NetworkConfig) -> NetworkConfig {
    NetworkConfig {
        frame_len_max: FRAME_LEN_MAX,
        queue_bytes_max: 2 * FRAME_LEN_MAX,
        response_len_max: RESPONSE_LEN_MAX,
        ..config
    }
}

/// Lets a node send frames that are longer than the protocol allows; the receivers must refuse them.
pub fn allow_oversized(config: &mut NetworkConfig) {
    config.frame_len_max = 2 * FRAME_LEN_MAX;
    config.queue_bytes_max = 4 * FRAME_LEN_MAX;
}
