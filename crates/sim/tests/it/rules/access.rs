//! Tests of the access policy on nodes that have lost their disks.

use std::assert_matches;

use chinwag_client::{ErrorCode, ErrorResponse, RequestError};
use chinwag_sim::virtual_time_runtime;

use super::test_cluster::{ALL, ScriptedCluster};

#[cfg(feature = "long")]
#[test]
fn a_node_with_a_new_disk_does_not_assume_an_empty_policy() {
    virtual_time_runtime().block_on(async {
        let mut cluster = ScriptedCluster::new(false).await;
        cluster.client('a').admin().ready().await.unwrap();
        cluster.client('1').admin().set_role("shop", Vec::new()).await.unwrap();
        cluster.partition("a", ALL);
        cluster.wipe("a").await;
        cluster.node('a').authorizer().policy().unwrap_err();
        let revoked = cluster.client('a').admin().revoke_credential("app").await;
        assert_matches!(
            revoked,
            Err(RequestError::Response(ErrorResponse { code: ErrorCode::Unavailable, .. }))
        );

        cluster.partition_only("", "").await;
        cluster.client('a').admin().ready().await.unwrap();
        assert!(!cluster.node('a').authorizer().policy().unwrap().is_empty());
    });
}

#[cfg(feature = "long")]
#[test]
fn a_voter_with_a_new_disk_does_not_confirm_an_old_policy() {
    virtual_time_runtime().block_on(async {
        let mut cluster = ScriptedCluster::new(false).await;
        cluster.client('1').admin().set_role("shop", Vec::new()).await.unwrap();
        cluster.crash("abcdef45").await;
        cluster.client('1').admin().delete_role("shop").await.unwrap();
        let current = cluster.node('1').authorizer().policy().unwrap();
        cluster.crash("12").await;
        cluster.wipe("3").await;
        cluster.start("45").await;
        for node in "345".chars() {
            cluster.node(node).authorizer().policy().unwrap_err();
        }

        cluster.start("2").await;
        for node in "2345".chars() {
            assert_eq!(cluster.node(node).authorizer().policy().unwrap(), current);
        }
    });
}
