//! Tries at a new target what the reserve and a repair will need there.
//!
//! Both work without restic, so a backup can succeed where they fail.

use ring::rand::{SecureRandom, SystemRandom};

use crate::{Location, Restic, ResticError, messages, objects::Action, s3};

fn failed(step: &str, why: impl std::fmt::Display) -> ResticError {
    ResticError::Invalid(format!(
        "restic opens the repository, but the daemon cannot {step} there, which repairs need \
         ({why}): check the rights at the target, and for S3 also --ca and AWS_DEFAULT_REGION"
    ))
}

impl Restic {
    /// Writes, reads and deletes an object. Returns the failure of the write if the target may be
    /// full, because an operator must be able to shorten the retention then.
    ///
    /// # Errors
    /// When a step fails for another reason.
    pub fn try_object(&self) -> Result<Option<String>, ResticError> {
        // This proves that the daemon looks in the same place as restic.
        self.object("config", Action::Find)
            .map_err(|error| failed("read", error))?
            .ok_or_else(|| failed("read", "it finds no file `config`"))?;
        let mut content = [0; 8];
        SystemRandom::new().fill(&mut content).expect("the kernel has random bytes");
        let path = format!("fleet-cluster-trial-{}", const_hex::encode(content));
        match self.create_object(&path, &content) {
            Err(ResticError::Object(_, why)) if messages::may_lack_room(&why) => {
                return Ok(Some(why));
            }
            written => written.map_err(|error| failed("write", error))?,
        }
        let read = self.object(&path, Action::Read);
        self.object(&path, Action::Remove).map_err(|error| failed("delete", error))?;
        if read.map_err(|error| failed("read", error))?.is_none_or(|read| read != content) {
            return Err(failed("read", format!("{path} lacks the bytes that it wrote")));
        }
        match self.object(&path, Action::Find).map_err(|error| failed("read", error))? {
            Some(_) => Err(failed("delete", format!("{path} still exists"))),
            None => Ok(None),
        }
    }

    /// Returns whether the target is a bucket that is known not to exist yet.
    pub fn lacks_bucket(&self) -> bool {
        self.location == Location::S3 && s3::lacks_bucket(self).unwrap_or(false)
    }

    /// Returns whether the target is a bucket that is known to keep deleted objects.
    pub fn keeps_versions(&self) -> bool {
        self.location == Location::S3 && s3::keeps_versions(self).unwrap_or(false)
    }
}
