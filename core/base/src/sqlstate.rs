//! The SQLSTATE error codes that the server uses (PostgreSQL 15 manual, appendix A).

/// Declares [`SqlState`] from a list of variants and their five-character codes.
macro_rules! states {
    ($($(#[$doc:meta])* $name:ident = $code:literal,)*) => {
        /// A SQLSTATE error code, which clients use to classify errors.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum SqlState {
            $($(#[$doc])* $name,)*
            /// Any other code, which only a routine can raise. It consists of ASCII characters.
            Other([u8; 5]),
        }

        impl SqlState {
            /// All codes that the server can send.
            pub const ALL: &'static [SqlState] = &[$(SqlState::$name,)*];

            /// Returns the five-character code.
            pub fn code(&self) -> &str {
                match self {
                    $(SqlState::$name => $code,)*
                    SqlState::Other(code) => std::str::from_utf8(code).unwrap_or("XX000"),
                }
            }

            /// Returns whether the error is caused by data rather than by the statement: a
            /// cardinality violation (class 21), data exception (22), integrity constraint
            /// violation (23) or triggered data change violation (27). Inconsistent reads can also
            /// cause these errors, so a transaction validates its reads before it reports one.
            pub fn is_data_error(self) -> bool {
                matches!(&self.code()[..2], "21" | "22" | "23" | "27")
            }

            /// Returns whether the error reports that a schema, table or other object already
            /// exists.
            pub fn is_duplicate(self) -> bool {
                matches!(self.code(), "42P06" | "42P07" | "42710")
            }

            /// Looks up a five-character code. Returns `None` if the server does not use it.
            pub fn from_code(code: &str) -> Option<SqlState> {
                match code { $($code => Some(SqlState::$name),)* _ => None }
            }

            /// Parses any code of five digits or uppercase letters.
            pub fn parse(code: &str) -> Option<SqlState> {
                let is_valid = code.bytes().all(|c| c.is_ascii_digit() || c.is_ascii_uppercase());
                let other = code.as_bytes().try_into().ok().filter(|_| is_valid);
                SqlState::from_code(code).or(other.map(SqlState::Other))
            }
        }
    };
}

states! {
    SuccessfulCompletion = "00000",
    Warning = "01000",
    PrivilegeNotRevoked = "01006",
    PrivilegeNotGranted = "01007",
    ConnectionException = "08000",
    ConnectionFailure = "08006",
    TransactionResolutionUnknown = "08007",
    ProtocolViolation = "08P01",
    FeatureNotSupported = "0A000",
    InvalidGrantOperation = "0LP01",
    NoActiveHandler = "0Z002",
    CaseNotFound = "20000",
    CardinalityViolation = "21000",
    DataException = "22000",
    StringDataRightTruncation = "22001",
    NumericValueOutOfRange = "22003",
    NullValueNotAllowed = "22004",
    ErrorInAssignment = "22005",
    InvalidDatetimeFormat = "22007",
    DatetimeFieldOverflow = "22008",
    InvalidTimeZoneDisplacement = "22009",
    DivisionByZero = "22012",
    InvalidPrecedingOrFollowingSize = "22013",
    InvalidArgumentForNtile = "22014",
    InvalidArgumentForNthValue = "22016",
    IntervalFieldOverflow = "22015",
    InvalidArgumentForLogarithm = "2201E",
    InvalidArgumentForPower = "2201F",
    InvalidArgumentForWidthBucket = "2201G",
    InvalidRowCountInLimit = "2201W",
    InvalidRowCountInOffset = "2201X",
    CharacterNotInRepertoire = "22021",
    InvalidParameterValue = "22023",
    StringDataLengthMismatch = "22026",
    SequenceGeneratorLimitExceeded = "2200H",
    SubstringError = "22011",
    InvalidEscapeSequence = "22025",
    InvalidUseOfEscapeCharacter = "2200C",
    ZeroLengthCharacterString = "2200F",
    InvalidRegularExpression = "2201B",
    InvalidRecursion = "42P19",
    ArraySubscriptError = "2202E",
    InvalidTextRepresentation = "22P02",
    InvalidBinaryRepresentation = "22P03",
    BadCopyFileFormat = "22P04",
    UntranslatableCharacter = "22P05",
    DuplicateJsonObjectKeyValue = "22030",
    InvalidXmlContent = "2200N",
    InvalidSqlJsonDatetimeArgument = "22031",
    InvalidSqlJsonSubscript = "22033",
    MoreThanOneSqlJsonItem = "22034",
    NoSqlJsonItem = "22035",
    NonNumericSqlJsonItem = "22036",
    SingletonSqlJsonItemRequired = "22038",
    SqlJsonArrayNotFound = "22039",
    SqlJsonMemberNotFound = "2203A",
    SqlJsonNumberNotFound = "2203B",
    SqlJsonObjectNotFound = "2203C",
    SqlJsonScalarRequired = "2203F",
    IntegrityConstraintViolation = "23000",
    NotNullViolation = "23502",
    ForeignKeyViolation = "23503",
    UniqueViolation = "23505",
    CheckViolation = "23514",
    ExclusionViolation = "23P01",
    InvalidTransactionState = "25000",
    ActiveSqlTransaction = "25001",
    ReadOnlySqlTransaction = "25006",
    NoActiveSqlTransaction = "25P01",
    InFailedSqlTransaction = "25P02",
    IdleInTransactionSessionTimeout = "25P03",
    TransactionTimeout = "25P04",
    InvalidSqlStatementName = "26000",
    TriggeredDataChangeViolation = "27000",
    InvalidAuthorizationSpecification = "28000",
    InvalidPassword = "28P01",
    DependentObjectsStillExist = "2BP01",
    InvalidTransactionTermination = "2D000",
    FunctionExecutedNoReturnStatement = "2F005",
    InvalidCursorName = "34000",
    ExternalRoutineException = "38000",
    ExternalRoutineInvocationException = "39000",
    InvalidSavepointSpecification = "3B001",
    InvalidCatalogName = "3D000",
    InvalidSchemaName = "3F000",
    SerializationFailure = "40001",
    StatementCompletionUnknown = "40003",
    DeadlockDetected = "40P01",
    WithCheckOptionViolation = "44000",
    SyntaxErrorOrAccessRuleViolation = "42000",
    SyntaxError = "42601",
    InsufficientPrivilege = "42501",
    CannotCoerce = "42846",
    GroupingError = "42803",
    WindowingError = "42P20",
    CollationMismatch = "42P21",
    IndeterminateCollation = "42P22",
    InvalidForeignKey = "42830",
    InvalidName = "42602",
    NameTooLong = "42622",
    ReservedName = "42939",
    DatatypeMismatch = "42804",
    IndeterminateDatatype = "42P18",
    WrongObjectType = "42809",
    UndefinedColumn = "42703",
    InvalidTablesampleArgument = "2202H",
    UndefinedFunction = "42883",
    DuplicateFunction = "42723",
    InvalidCursorDefinition = "42P11",
    InvalidFunctionDefinition = "42P13",
    UndefinedTable = "42P01",
    UndefinedParameter = "42P02",
    AmbiguousParameter = "42P08",
    AmbiguousAlias = "42P09",
    UndefinedObject = "42704",
    DuplicateColumn = "42701",
    DuplicateCursor = "42P03",
    DuplicateDatabase = "42P04",
    DuplicatePreparedStatement = "42P05",
    DuplicateSchema = "42P06",
    DuplicateTable = "42P07",
    DuplicateAlias = "42712",
    DuplicateObject = "42710",
    AmbiguousColumn = "42702",
    AmbiguousFunction = "42725",
    GeneratedAlways = "428C9",
    InvalidColumnReference = "42P10",
    InvalidColumnDefinition = "42611",
    InvalidTableDefinition = "42P16",
    InvalidObjectDefinition = "42P17",
    /// Picodata's code for a prepared statement whose routing metadata is outdated.
    StatementInvalidated = "42999",
    InsufficientResources = "53000",
    DiskFull = "53100",
    OutOfMemory = "53200",
    TooManyConnections = "53300",
    ConfigurationLimitExceeded = "53400",
    ProgramLimitExceeded = "54000",
    StatementTooComplex = "54001",
    TooManyColumns = "54011",
    TooManyArguments = "54023",
    ObjectNotInPrerequisiteState = "55000",
    ObjectInUse = "55006",
    CantChangeRuntimeParam = "55P02",
    LockNotAvailable = "55P03",
    QueryCanceled = "57014",
    AdminShutdown = "57P01",
    CrashShutdown = "57P02",
    CannotConnectNow = "57P03",
    IdleSessionTimeout = "57P05",
    IoError = "58030",
    UndefinedFile = "58P01",
    SnapshotTooOld = "72000",
    RaiseException = "P0001",
    NoDataFound = "P0002",
    TooManyRows = "P0003",
    AssertFailure = "P0004",
    InternalError = "XX000",
    DataCorrupted = "XX001",
}
